//! What of the node stays out of a container's reach while it is set up.

#![allow(clippy::unwrap_used)] // A test may panic.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use skep_engine::containers::NewContainer;
use skep_proto::model::container::{Mount, MountKind, VolumeOptions};
use skep_proto::model::engine::{ExecConfig, ResolvedMount};

use crate::support::Node;

#[tokio::test]
#[ignore = "needs root"]
async fn shims_share_one_read_only_copy_and_init_is_another() {
    let node = Node::new().await;
    let identity = |path: &Path| path.metadata().map(|file| (file.dev(), file.ino())).unwrap();
    let mut files = Vec::new();
    for _ in 0..2 {
        let mut config = node.config(&["sleep", "1000"]);
        config.spec.init = Some(true);
        let id = node.create(config).await;
        node.start(id).await;
        let shim = node.shim_of(id);
        let init = node.containers.inspect(id).unwrap().state.pid;
        assert_eq!(fs::read_to_string(format!("/proc/{shim}/comm")).unwrap(), "skep-shim\n");
        let paths = [format!("/proc/{shim}/exe"), format!("/proc/{init}/root/sbin/docker-init")];
        assert!(statvfs(&paths[0]).unwrap().f_flag.contains(StatVfsMountFlags::RDONLY));
        files.push(paths.map(|path| identity(path.as_ref())));
        node.containers.remove(id, true).await.unwrap();
    }
    assert_eq!(files[0], files[1]);
    assert!(files[0][0] != files[0][1] && !files[0].contains(&identity(&node.config.shim)));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_subpath_that_becomes_a_link_after_the_daemons_check_is_not_mounted() {
    let mut node = Node::new().await;
    let dir = node.dir.path().canonicalize().unwrap();
    let source = dir.join("volume/part");
    let shim = dir.join("late-shim");
    fs::create_dir_all(&source).unwrap();
    fs::create_dir(dir.join("outside")).unwrap();
    let part = source.display();
    let real = node.config.shim.display();
    fs::write(&shim, format!("#!/bin/sh\nrmdir {part} && ln -s ../outside {part} && exec {real} \"$@\"")).unwrap();
    fs::set_permissions(&shim, fs::Permissions::from_mode(0o755)).unwrap();
    node.config.shim = shim;
    node.reopen().await;

    let mut config = node.config(&["true"]);
    let id = config.id;
    let name = "volume".to_owned();
    let target = "/part".to_owned();
    config.spec.mounts.push(Mount {
        kind: MountKind::Volume,
        source: name.clone(),
        target: target.clone(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: Some(VolumeOptions { subpath: "part".into(), ..VolumeOptions::default() }),
        tmpfs: None,
    });
    let mounts =
        vec![ResolvedMount { kind: "volume", name, source, target, writable: true, propagation: String::new() }];
    node.containers.create(NewContainer { config, image: node.image.clone(), mounts }).await.unwrap();
    let error = node.containers.start(id, Node::start_with()).await.unwrap_err().to_string();
    assert!(error.contains("to rootfs at \"/part\": Too many levels of symbolic links"), "{error}");
}

/// A namespace counts its pids up, so the next one shows whether any process has been in it.
#[tokio::test]
#[ignore = "needs root"]
async fn the_setup_does_not_run_in_a_shared_pid_namespace() {
    let node = Node::new().await;
    let donor = node.create(node.config(&["sleep", "1000"])).await;
    node.start(donor).await;
    let guest = || {
        let mut config = node.config(&["readlink", "/proc/self"]);
        config.isolation.pid_of = Some(donor);
        config
    };
    // Both fail late: after the mounts, and after the change of user.
    let mut failing = guest();
    failing.spec.dir = "/dev/null".into();
    let id = node.create(failing).await;
    let error = node.containers.start(id, Node::start_with()).await.unwrap_err().to_string();
    assert!(error.contains("OCI runtime create failed") && error.contains("/dev/null"), "{error}");
    let failing = ExecConfig { command: vec!["true".into()], dir: "/missing".into(), ..ExecConfig::default() };
    let exec = node.containers.exec_create(donor, failing).unwrap();
    assert!(node.containers.exec_start(&exec, true, false, None).await.is_err());
    assert_eq!(node.run(guest()).await, (0, "2\n".into(), String::new()));
    node.containers.remove(donor, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_does_not_inherit_the_daemons_processors() {
    let all = sched_getaffinity(None).unwrap().count();
    let mut one = CpuSet::new();
    one.set(sched_getcpu());
    // The threads that start shims inherit it.
    sched_setaffinity(None, &one).unwrap();
    let (_, out, err) = Node::new().await.sh("nproc").await;
    assert!(out.trim().parse::<u32>().unwrap() >= all, "{out}{err}");
}
