//! Bind mounts on a real kernel: their sources, and their propagation.

#![allow(clippy::unwrap_used)] // A test may panic.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, unmount};
use skep_engine::containers::NewContainer;
use skep_engine::runtime::empty_mounts;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::ResolvedMount;
use skep_test_support::eventually_async;

use crate::support::Node;

/// A shared mount with the directory `disk`.
struct Shared(PathBuf);

impl Shared {
    fn new(node: &Node) -> Self {
        let dir = node.dir.path().join("shared");
        fs::create_dir_all(dir.join("disk")).unwrap();
        mount_bind(&dir, &dir).unwrap();
        mount_change(&dir, MountPropagationFlags::SHARED).unwrap();
        Self(dir)
    }

    /// Mounts a file system with the file `made` at `disk`.
    fn mount_disk(&self) {
        mount("tmpfs", self.0.join("disk"), "tmpfs", MountFlags::empty(), None).unwrap();
        fs::write(self.0.join("disk/made"), "on the disk").unwrap();
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

fn bind(source: &Path, target: &str, propagation: &str) -> ResolvedMount {
    let source = source.to_owned();
    let target = target.into();
    let propagation = propagation.into();
    ResolvedMount { kind: "bind", name: String::new(), source, target, writable: true, propagation }
}

async fn create(node: &Node, script: &str, mounts: Vec<ResolvedMount>) -> ContainerId {
    let mut config = node.config(&["sh", "-c", &format!("{script} && sleep 1000")]);
    config.privileged = true;
    let id = config.id;
    node.containers.create(NewContainer { config, image: node.image.clone(), mounts }).await.unwrap();
    id
}

/// Starts a container; returns its root as the node sees it.
async fn start(node: &Node, script: &str, mounts: Vec<ResolvedMount>) -> (ContainerId, PathBuf) {
    let id = create(node, script, mounts).await;
    node.start(id).await;
    (id, format!("/proc/{}/root", node.containers.inspect(id).unwrap().state.pid).into())
}

#[tokio::test]
#[ignore = "needs root"]
async fn sources_are_looked_up_on_the_node() {
    let node = Node::new().await;
    let shared = Shared::new(&node);
    let link = node.dir.path().join("link");
    shared.mount_disk();
    std::os::unix::fs::symlink(&shared.0, &link).unwrap();
    let mounts = vec![bind(&link, "/m", ""), bind(&link.join("disk/made"), "/file", "")];
    let (id, root) = start(&node, "true", mounts).await;
    for path in ["m/disk/made", "file"] {
        assert_eq!(fs::read_to_string(root.join(path)).unwrap(), "on the disk");
    }
    node.containers.remove(id, true).await.unwrap();
    assert!(shared.0.join("disk/made").exists());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_source_may_hold_a_mount_namespace_as_run_does_with_snapd() {
    let node = Node::new().await;
    let source = Shared::new(&node);
    mount_change(&source.0, MountPropagationFlags::PRIVATE).unwrap();
    source.mount_disk();
    let namespace = empty_mounts::create(node.dir.path()).unwrap();
    let file = source.0.join("snap.mnt");
    fs::write(&file, "").unwrap();
    mount_bind(namespace.path(), &file).unwrap();
    let (id, root) = start(&node, "true", vec![bind(&source.0, "/m", "")]).await;
    assert!(root.join("m/disk/made").exists());
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_missing_source_fails_the_start() {
    let node = Node::new().await;
    let id = create(&node, "true", vec![bind(&node.dir.path().join("missing"), "/m", "")]).await;
    let error = node.containers.start(id, Node::start_with()).await.unwrap_err().to_string();
    assert!(error.contains("OCI runtime create failed"), "{error}");
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn mounts_propagate_to_the_host_only_on_request() {
    for (propagation, is_seen) in [("rshared", true), ("rslave", false), ("rprivate", false)] {
        let node = Node::new().await;
        let shared = Shared::new(&node);
        let script = "mount -t tmpfs none /m/disk && touch /m/disk/made";
        let (id, root) = start(&node, script, vec![bind(&shared.0, "/m", propagation)]).await;
        eventually_async("the container has mounted its disk", async || root.join("m/disk/made").exists()).await;
        assert_eq!(shared.0.join("disk/made").exists(), is_seen, "{propagation}");
        node.containers.remove(id, true).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn mounts_propagate_from_the_host_only_on_request() {
    for (propagation, is_seen) in [("rshared", true), ("rslave", true), ("rprivate", false)] {
        let node = Node::new().await;
        let shared = Shared::new(&node);
        let (id, root) = start(&node, "true", vec![bind(&shared.0, "/m", propagation)]).await;
        shared.mount_disk();
        assert_eq!(root.join("m/disk/made").exists(), is_seen, "{propagation}");
        node.containers.remove(id, true).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_link_leads_no_mount_out_of_the_container_into_its_proc_or_onto_its_root() {
    let node = Node::new().await;
    let [volume, source, outside] = ["volume", "source", "outside"].map(|name| node.dir.path().join(name));
    [&volume, &source, &outside].into_iter().for_each(|dir| fs::create_dir(dir).unwrap());
    fs::write(source.join("file"), "").unwrap();
    for (name, target) in [("out", outside.as_path()), ("proc", Path::new("/proc/sys")), ("root", Path::new("../.."))] {
        std::os::unix::fs::symlink(target, volume.join(name)).unwrap();
    }
    let mounts = |target| vec![bind(&volume, "/v", ""), bind(&source, target, "")];
    let (id, root) = start(&node, "true", mounts("/v/out/made")).await;
    assert!(root.join(outside.strip_prefix("/").unwrap()).join("made/file").exists());
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    node.containers.remove(id, true).await.unwrap();
    for (target, reason) in
        [("/v/proc", "inside /proc"), ("/v/root", "leads to the root"), ("/bin/sh", "a directory onto a file")]
    {
        let id = create(&node, "true", mounts(target)).await;
        let error = node.containers.start(id, Node::start_with()).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        node.containers.remove(id, true).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_bound_dev_gets_no_files() {
    let node = Node::new().await;
    let dev = node.dir.path().join("dev");
    fs::create_dir(&dev).unwrap();
    let (id, root) = start(&node, "true", vec![bind(&dev, "/dev", "")]).await;
    assert_eq!([dev, root.join("dev")].map(|dir| fs::read_dir(dir).unwrap().count()), [0, 0]);
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_read_only_tmpfs_can_have_mounts_below_it() {
    let node = Node::new().await;
    let tmpfs = ResolvedMount { kind: "tmpfs", writable: false, ..bind(Path::new(""), "/t", "") };
    let shared = Shared::new(&node);
    let (id, root) = start(&node, "true", vec![tmpfs, bind(&shared.0, "/t/below", "")]).await;
    assert!(root.join("t/below/disk").exists());
    assert_eq!(fs::write(root.join("t/new"), "").unwrap_err().kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    node.containers.remove(id, true).await.unwrap();
}
