//! Settings of containers that share a task with others: order, probes, hooks.
//!
//! The terms are those of Kubernetes (core/v1, `Container`), whose manifests use them. The first container of a task is
//! always a main container.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::service::Protocol;
use super::task::Limits;

/// The settings that Docker's containers do not have.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PodContainer {
    pub role: Role,
    /// Until it succeeds, the other probes do not run, and the containers after a sidecar do not start. Its failure
    /// ends the container.
    pub startup: Option<Probe>,
    /// While it fails, the task gets no new connections.
    pub readiness: Option<Probe>,
    /// Its failure ends the container, which is then restarted, or replaced together with the task.
    pub liveness: Option<Probe>,
    /// Runs before the stop signal. Its duration counts towards the grace period.
    pub pre_stop: Option<Action>,
    /// Runs after the start. Its failure ends the container.
    pub post_start: Option<Action>,
    /// Limits of this container alone, instead of the task's.
    pub limits: Option<Limits>,
    /// `None` for Docker's policy.
    pub pull: Option<Pull>,
    /// Only for pods of the Kubernetes API, since cluster version 9.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<super::kube::details::PodDetails>>,
}

/// When a container of a task runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Role {
    /// Together with the other main containers, after all init containers.
    #[default]
    Main,
    /// One at a time and to completion, before the main containers.
    Init,
    /// Starts in order among the init containers, and runs until the main containers have ended. Restarted if it ends
    /// earlier.
    Sidecar,
}

/// When an image is pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pull {
    /// At each start, unless the reference has a digest.
    Always,
    /// If the node does not have it.
    IfNotPresent,
    /// Never: the node must have it.
    Never,
}

/// A periodic check of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub action: Action,
    /// Time between the container's start and the first probe.
    pub initial_delay: Duration,
    /// Time between two probes; at least a second.
    pub period: Duration,
    /// Time after which a probe fails.
    pub timeout: Duration,
    /// Consecutive successes after which a failing probe counts as successful.
    pub successes: u32,
    /// Consecutive failures after which it counts as failing.
    pub failures: u32,
}

/// What a probe or hook does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Runs a program in the container; exit code 0 is a success.
    Exec {
        command: Vec<String>,
    },
    /// Sends an HTTP request; a status from 200 to 399 is a success.
    HttpGet(HttpGet),
    /// Opens a TCP connection.
    TcpSocket {
        /// Host name or address; empty for the task itself.
        host: String,
        port: u16,
    },
    Sleep {
        time: Duration,
    },
}

/// An HTTP request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpGet {
    /// Address; empty for the task itself.
    pub host: String,
    pub port: u16,
    /// Path and query, with a leading slash.
    pub path: String,
    /// Use TLS without verifying the certificate.
    pub tls: bool,
    pub headers: Vec<Header>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Header {
    pub name: String,
    pub value: String,
}

/// A port of a service's virtual address that is forwarded to another port of its tasks, as for a Kubernetes Service
/// with a different target port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortRedirect {
    pub protocol: Protocol,
    /// The port on the virtual address.
    pub port: u16,
    /// The port of the tasks.
    pub target: u16,
}
