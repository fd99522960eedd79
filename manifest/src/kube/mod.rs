//! Kubernetes manifests: converts workloads, Services, ConfigMaps, Secrets and claims to services of the stack.
//!
//! ```text
//! documents -> objects, one reader for each kind ([`object`])     what refers to nothing else
//!           -> services ([`build`]): a workload with the Services that select it and the data that it uses
//! ```
//! A workload becomes a service, and its pod template the service's task. A Service becomes names, a virtual address
//! and published ports of the workloads that it selects. A key without an equivalent is a problem, or a warning if
//! ignoring it has no noticeable effect.

mod absent;
mod autoscaler;
mod build;
mod caveats;
mod claim;
mod class;
mod data;
pub mod earlier;
pub mod export;
mod extension;
mod frontends;
mod ingress;
pub mod known;
mod meta;
mod namespace;
mod network;
mod object;
pub mod objects;
mod pod;
mod policy;
mod ports;
mod priority;
pub mod quantity;
mod selector;
mod service;
mod settings;
mod unread_keys;
mod uses;
mod workload;

#[cfg(test)]
mod apply_tests;
#[cfg(test)]
mod claim_tests;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
pub mod recorded;
#[cfg(test)]
mod tests;

use super::yaml::Node;

pub use build::OBJECT_LABEL;
pub use claim::{generation as claim_generation, volume as claim_volume};
pub use class::PROVISIONER;
pub use extension::NAME as NAME_ANNOTATION;
pub use ingress::{IngressGuard, is_served_class};
pub use pod::ROOTS as ROOTS_CONFIG_MAP;
pub use pod::name_prefix as pod_prefix;

/// Whether a document is a Kubernetes object: it has `apiVersion` and `kind`.
pub fn is_kube(document: &Node) -> bool {
    document.get("apiVersion").is_some() && document.get("kind").is_some()
}
