//! A container for tests.

use skep_proto::model::engine::{ContainerConfig, ContainerRestart, NetworkMode};
use skep_proto::model::stdio::{AttachedStreams, TerminalSize};
use skep_proto::model::task::Resources;
use skep_proto::model::{ContainerId, ContainerSpec};

pub fn config() -> ContainerConfig {
    ContainerConfig {
        id: ContainerId([0xab; 32]),
        name: "web".into(),
        spec: ContainerSpec { image: "busybox".into(), ..ContainerSpec::default() },
        resources: Resources::default(),
        cgroup: Default::default(),
        network: NetworkMode::None,
        ports: Vec::new(),
        links: Vec::new(),
        exposed: Vec::new(),
        auto_remove: false,
        restart: ContainerRestart::No,
        privileged: false,
        isolation: Default::default(),
        stdin_once: false,
        attach: AttachedStreams::default(),
        log: None,
        task: None,
        console_size: TerminalSize::default(),
        origin: None,
        identity: None,
        volume_driver: String::new(),
        posted: String::new(),
    }
}
