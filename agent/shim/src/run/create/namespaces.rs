//! The container's namespaces, except for that of its mounts (`rootfs`).

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use super::During;
use super::spec::{Linux, Namespace, NamespaceKind, Spec};
use crate::sys::{self, Fork};

/// Forks a child, in the container's PID namespace if that is a new one (otherwise see `shared_pids`). Later children of
/// the shim are in its own again.
pub fn fork(linux: &Linux) -> io::Result<Fork> {
    let Some(namespace @ Namespace { path: None, .. }) = linux.namespace(NamespaceKind::Pid) else {
        return sys::fork();
    };
    let own = File::open("/proc/self/ns/pid")?;
    enter(namespace)?;
    let forked = sys::fork();
    if !matches!(forked, Ok(Fork::Child)) {
        move_into_link_name_space(own.as_fd(), Some(LinkNameSpaceType::ProcessID))?;
    }
    forked
}

/// Enters the others. The caller is in the container's cgroup, which becomes the root of a cgroup namespace.
pub fn enter_all(spec: &Spec) -> Result<(), String> {
    for namespace in &spec.linux.namespaces {
        if !matches!(namespace.kind, NamespaceKind::Pid | NamespaceKind::Mount) {
            enter(namespace).during("entering the container's namespaces")?;
        }
        if namespace.kind == NamespaceKind::Network && namespace.path.is_none() {
            sys::loopback_up().during("enabling the loopback interface")?;
        }
    }
    if let Some(name) = &spec.hostname {
        rustix::system::sethostname(name.as_bytes()).during("setting the host name")?;
    }
    if let Some(name) = &spec.domainname {
        rustix::system::setdomainname(name.as_bytes()).during("setting the domain name")?;
    }
    Ok(())
}

fn enter(namespace: &Namespace) -> io::Result<()> {
    let (new, existing) = match namespace.kind {
        NamespaceKind::Mount => (UnshareFlags::NEWNS, LinkNameSpaceType::Mount),
        NamespaceKind::Pid => (UnshareFlags::NEWPID, LinkNameSpaceType::ProcessID),
        NamespaceKind::Uts => (UnshareFlags::NEWUTS, LinkNameSpaceType::HostNameAndNISDomainName),
        NamespaceKind::Ipc => (UnshareFlags::NEWIPC, LinkNameSpaceType::InterProcessCommunication),
        NamespaceKind::Network => (UnshareFlags::NEWNET, LinkNameSpaceType::Network),
        NamespaceKind::Cgroup => (UnshareFlags::NEWCGROUP, LinkNameSpaceType::ControlGroup),
    };
    match &namespace.path {
        Some(path) => Ok(move_into_link_name_space(File::open(path)?.as_fd(), Some(existing))?),
        None => sys::unshare(new),
    }
}
