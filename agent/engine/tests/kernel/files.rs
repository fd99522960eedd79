//! Files of containers, read and changed from outside while their processes do what they like.

#![allow(clippy::unwrap_used)] // A test may panic.

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use skep_engine::containers::{ContainerError, ContainerFile, NewContainer, StartOptions};
use skep_proto::model::ContainerId;
use skep_proto::model::engine::{ExecConfig, ResolvedMount};
use skep_proto::model::files::{ChangeKind, Extraction};

use crate::support::{Node, within};

/// `cap_net_bind_service=ep` as an extended attribute (include/uapi/linux/capability.h, `vfs_cap_data`).
const NET_BIND: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

type Archive = BoxStream<'static, std::io::Result<Bytes>>;

async fn bytes(archive: Archive) -> Vec<u8> {
    let chunks: Vec<_> = within(archive.collect::<Vec<_>>()).await;
    chunks.into_iter().flat_map(|chunk| chunk.unwrap()).collect()
}

/// Names and contents of an archive. A directory has no content, a link its target, and another special file its type.
fn listed(archive: &[u8]) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = String::from_utf8(entry.path_bytes().into_owned()).unwrap();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        let mut content = String::from_utf8_lossy(&bytes).into_owned();
        match entry.header().entry_type() {
            tar::EntryType::Regular | tar::EntryType::Directory => {}
            tar::EntryType::Symlink | tar::EntryType::Link => {
                content = entry.link_name().unwrap().unwrap().display().to_string();
            }
            other => content = format!("{other:?}"),
        }
        found.insert(path, content);
    }
    found
}

fn upload(files: &[(&str, &str)]) -> Archive {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(7);
        builder.append_data(&mut header, path, content.as_bytes()).unwrap();
    }
    futures_util::stream::iter([Ok(Bytes::from(builder.into_inner().unwrap()))]).boxed()
}

async fn get(node: &Node, id: ContainerId, path: &str) -> Result<BTreeMap<String, String>, String> {
    match within(node.containers.read_files(id, path)).await {
        Ok((_, archive)) => Ok(listed(&bytes(archive).await)),
        Err(error) => Err(error.to_string()),
    }
}

async fn put(node: &Node, id: ContainerId, path: &str, files: &[(&str, &str)]) -> Result<(), String> {
    let options = Extraction { keep_kinds: true, to_user: false };
    within(node.containers.write_files(id, path, upload(files), options)).await.map_err(|e| e.to_string())
}

async fn sh(node: &Node, id: ContainerId, script: &str) -> String {
    let command = ["sh", "-c", script].map(str::to_owned).to_vec();
    let (code, out, err) = node.exec(id, ExecConfig { command, ..ExecConfig::default() }).await;
    assert_eq!((code, err.as_str()), (0, ""), "{script}");
    out
}

fn mount(kind: &'static str, source: &Path, target: &str, writable: bool) -> ResolvedMount {
    let source = source.to_owned();
    let target = target.to_owned();
    ResolvedMount { kind, name: String::new(), source, target, writable, propagation: String::new() }
}

fn one(name: &str, content: &str) -> Result<BTreeMap<String, String>, String> {
    Ok([(name.to_owned(), content.to_owned())].into())
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_running_container_is_seen_as_its_processes_see_it() {
    let mut node = Node::new().await;
    let program = node.image.layers[0].join("bin/data");
    rustix::fs::setxattr(program, "security.capability", &NET_BIND, rustix::fs::XattrFlags::empty()).unwrap();
    let volume = tempfile::tempdir().unwrap();
    let config = node.config(&["sleep", "1000"]);
    let id = config.id;
    let none = Path::new("");
    let mounts = vec![
        mount("tmpfs", none, "/mem", true),
        mount("volume", volume.path(), "/vol", true),
        mount("bind", volume.path(), "/fixed", false),
    ];
    node.containers.create(NewContainer { config, image: node.image.clone(), mounts }).await.unwrap();
    let secret =
        ContainerFile { target: "/run/secrets/word".into(), data: b"x"[..].into(), uid: 0, gid: 0, mode: 0o400 };
    let options = StartOptions { files: vec![secret], ..Node::start_with() };
    assert!(node.containers.start(id, options).await.unwrap());
    for run in ["first", "after the daemon's restart"] {
        for path in ["/mem", "/vol", "/tmp"] {
            put(&node, id, path, &[("a", run)]).await.unwrap();
            assert_eq!(sh(&node, id, &format!("cat {path}/a")).await, run, "{path}");
            assert_eq!(get(&node, id, &format!("{path}/a")).await, one("a", run), "{path}");
        }
        assert_eq!(std::fs::read_to_string(volume.path().join("a")).unwrap(), run);
        assert_eq!(get(&node, id, "/run/secrets/word").await, one("word", "x"));
        let refused = put(&node, id, "/fixed", &[("a", "x")]).await;
        assert_eq!(refused, Err("mounted volume is marked read-only".into()));
        node.reopen().await;
    }
    assert_eq!(sh(&node, id, "stat -c '%u %a' /tmp/a").await, "7 644\n");
    // The export has the container's own files alone.
    let exported = bytes(node.containers.export(id).await.unwrap()).await;
    assert!(exported.windows(NET_BIND.len()).any(|window| window == NET_BIND), "capabilities are exported");
    let all = listed(&exported);
    assert_eq!((all["tmp/a"].as_str(), all["vol/"].as_str()), ("after the daemon's restart", ""));
    assert!(all.contains_key("bin/busybox") && !all.contains_key("vol/a") && !all.contains_key("proc/1/"));
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_that_does_not_run_has_its_volumes_and_starts_with_what_was_copied() {
    let node = Node::new().await;
    let volume = tempfile::tempdir().unwrap();
    let config = node.config(&["cat", "/vol/deep/a", "/etc/new", "/etc/hostname"]);
    let id = config.id;
    let mounts = vec![mount("volume", volume.path(), "/vol/deep", true)];
    node.containers.create(NewContainer { config, image: node.image.clone(), mounts }).await.unwrap();
    put(&node, id, "/vol/deep", &[("a", "in the volume\n")]).await.unwrap();
    put(&node, id, "/etc", &[("new", "in the container\n")]).await.unwrap();
    assert_eq!(std::fs::read_to_string(volume.path().join("a")).unwrap(), "in the volume\n");
    let name = get(&node, id, "/etc/hostname").await.unwrap().remove("hostname").unwrap();
    let table = std::fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!table.contains(&id.to_string()), "{table}");
    let both = skep_engine::containers::StreamSelection { stdin: false, stdout: true, stderr: true };
    let attached = node.containers.attach(id, both).await.unwrap();
    node.start(id).await;
    let (out, _) = crate::support::read(attached).await;
    assert_eq!(out, format!("in the volume\nin the container\n{name}"));
    node.wait(id).await;
    assert_eq!(get(&node, id, "/etc/new").await, one("new", "in the container\n"));
    node.containers.remove(id, false).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn no_file_of_a_container_leads_to_the_node_or_blocks_it() {
    let node = Node::new().await;
    let outside = tempfile::tempdir().unwrap();
    std::fs::write(outside.path().join("secret"), "of the node").unwrap();
    let id = node.create(node.config(&["sleep", "1000"])).await;
    node.start(id).await;
    let outside_path = outside.path().display();
    sh(
        &node,
        id,
        &format!(
            "cd /srv; ln -s {outside_path} out; ln -s /proc/self/root{outside_path} magic; ln -s /proc/1/root root"
        ),
    )
    .await;
    sh(&node, id, "cd /srv; mkfifo pipe; mknod null c 1 3; mknod disk b 8 0; echo x >f; ln f g; echo y >root-file")
        .await;
    for path in ["/srv/out/secret", "/srv/magic/secret", &format!("/srv/root{outside_path}/secret")] {
        let error = get(&node, id, path).await.unwrap_err();
        assert_eq!(error, format!("Could not find the file {path}"));
    }
    for path in ["/srv/out", "/srv/magic"] {
        assert!(put(&node, id, path, &[("a", "x")]).await.is_err(), "{path}");
    }
    assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 1);
    let found = get(&node, id, "/srv").await.unwrap();
    let is = |name: &str| found[&format!("srv/{name}")].as_str();
    assert_eq!((is("pipe"), is("null"), is("disk")), ("Fifo", "Char", "Block"));
    assert_eq!((is("f"), is("g"), is("data/seed")), ("x\n", "srv/f", "from the image\n"));
    assert_eq!(get(&node, id, "/srv/pipe").await, one("pipe", "Fifo"));

    // Names that change between a directory and a link to the node, while files are copied into them.
    sh(&node, id, "mkdir /srv/a; (while :; do mv -T /srv/a /srv/b; ln -s / /srv/a; rm /srv/a; mv -T /srv/b /srv/a; done) >/dev/null 2>&1 &").await;
    let name = format!("skep-test-{}", std::process::id());
    for _ in 0..50 {
        let _ = put(&node, id, "/srv/a", &[(&name, "x")]).await;
        let _ = get(&node, id, "/srv/a").await;
    }
    assert!(!Path::new("/").join(&name).exists());
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_read_only_container_refuses_files_in_any_state() {
    let node = Node::new().await;
    let mut config = node.config(&["sleep", "1000"]);
    config.spec.read_only = true;
    let id = node.create(config).await;
    let refused = || Err("container rootfs is marked read-only".to_owned());
    assert_eq!(put(&node, id, "/tmp", &[("a", "x")]).await, refused());
    node.start(id).await;
    assert_eq!(put(&node, id, "/tmp", &[("a", "x")]).await, refused());
    assert_eq!(get(&node, id, "/srv/data/seed").await, one("seed", "from the image\n"));
    let stat = node.containers.path_stat(id, "/none").await;
    assert!(matches!(stat, Err(ContainerError::NoSuchFile(_))));
    assert_eq!(put(&node, id, "/bin/busybox", &[]).await, Err("extraction point is not a directory".into()));
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_link_is_described_by_where_it_leads_and_a_user_can_get_the_files() {
    let node = Node::new().await;
    let mut config = node.config(&["sleep", "1000"]);
    config.spec.user = "web".into();
    let id = node.create(config).await;
    let options = Extraction { keep_kinds: true, to_user: true };
    node.containers.write_files(id, "/tmp", upload(&[("own", "x")]), options).await.unwrap();
    let upper = node.config.root.join(id.to_string()).join("upper");
    let owner = std::fs::metadata(upper.join("tmp/own")).unwrap();
    assert_eq!((owner.uid(), owner.gid()), (33, 34));
    symlink("../srv/data", upper.join("tmp/link")).unwrap();
    let stat = node.containers.path_stat(id, "/tmp/link").await.unwrap();
    assert_eq!(
        (stat.name.as_str(), stat.mode & 0o170_000, stat.link_target.as_str()),
        ("link", 0o120_000, "/srv/data")
    );
    assert_eq!(node.containers.path_stat(id, "/tmp/link/").await.unwrap().mode & 0o170_000, 0o040_000);
    assert_eq!(get(&node, id, "/tmp/link").await, one("link", "../srv/data"));
    let below = get(&node, id, "/tmp/link/").await.unwrap();
    assert_eq!(below.keys().map(String::as_str).collect::<Vec<_>>(), ["link/", "link/seed"]);
    node.containers.remove(id, false).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn changes_are_those_of_the_container_and_make_the_same_layer_each_time() {
    let node = Node::new().await;
    let id = node.create(node.config(&["sleep", "1000"])).await;
    node.start(id).await;
    assert_eq!(node.containers.changes(id).await.unwrap(), [], "mount points of the runtime are no changes");
    sh(&node, id, "echo new >/srv/new; echo more >>/etc/passwd; rm /bin/data; mkdir -p /opt/deep; echo x >/opt/deep/f")
        .await;
    // The directory is replaced: what was in it is gone, and one name is back.
    sh(&node, id, "rm -r /srv/data; mkdir /srv/data; echo other >/srv/data/other; rm -r /home; echo file >/home").await;
    let changes = node.containers.changes(id).await.unwrap();
    let shown: Vec<String> = changes
        .iter()
        .map(|change| {
            let kind = match change.kind {
                ChangeKind::Modified => 'C',
                ChangeKind::Added => 'A',
                ChangeKind::Deleted => 'D',
            };
            format!("{kind} {}", change.path)
        })
        .collect();
    let expected = [
        "C /bin",
        "D /bin/data",
        "C /etc",
        "C /etc/passwd",
        "C /home",
        "A /opt",
        "A /opt/deep",
        "A /opt/deep/f",
        "C /srv",
        "C /srv/data",
        "A /srv/data/other",
        "D /srv/data/seed",
        "A /srv/new",
    ];
    assert_eq!(shown, expected);

    let layer = async || {
        let changed = node.containers.changed(id).await.unwrap();
        tokio::task::spawn_blocking(move || {
            let mut layer = Vec::new();
            changed.write(&mut layer, Some(1000)).unwrap();
            layer
        })
        .await
        .unwrap()
    };
    let made = layer().await;
    assert!(made == layer().await, "the same changes make the same bytes");
    let found = listed(&made);
    let expected = [
        ("bin/", ""),
        ("bin/.wh.data", ""),
        ("etc/", ""),
        ("home", "file\n"),
        ("opt/", ""),
        ("opt/deep/", ""),
        ("opt/deep/f", "x\n"),
        ("srv/", ""),
        ("srv/data/", ""),
        ("srv/data/.wh..wh..opq", ""),
        ("srv/data/other", "other\n"),
        ("srv/new", "new\n"),
    ];
    let mut rest = found.clone();
    assert!(rest.remove("etc/passwd").unwrap().ends_with("more\n"));
    assert_eq!(rest, expected.map(|(path, content)| (path.to_owned(), content.to_owned())).into());
    node.containers.remove(id, true).await.unwrap();
}
