//! Turns a container's configuration into kernel objects: OCI configuration, cgroups, root file system, users.
//!
//! [`spec`], [`mounts`], [`namespaces`], [`capabilities`], [`users`] and [`health`] decide without I/O; [`apparmor`],
//! [`cgroups`], [`devices`], [`rootfs`], [`mount_namespace`], [`empty_mounts`], [`detached_cgroup`] and [`warmup`] act.
//! [`resources`] has both parts.

pub mod apparmor;
pub mod budget;
pub mod capabilities;
pub mod cdi;
pub mod cgroups;
pub mod detached_cgroup;
pub mod devices;
pub mod empty_mounts;
pub mod environment;
#[cfg(test)]
pub mod fixture;
pub mod health;
pub mod merged;
pub mod mount_namespace;
pub mod mounts;
pub mod namespaces;
pub mod oom;
pub mod programs;
pub mod quota;
pub mod resources;
pub mod rootfs;
pub mod sealed;
pub mod seccomp;
pub mod spec;
pub mod subpaths;
mod sys;
pub mod sysctl;
pub mod usage;
pub mod users;
pub mod warmup;
