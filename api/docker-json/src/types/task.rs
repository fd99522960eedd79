//! Tasks (Engine API, `Task`).

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use skep_proto::model::status::Reason;

use super::network::ClusterNetwork;
use super::service::{PortConfig, TaskSpec};
use super::{Meta, is_default};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Task {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(flatten)]
    pub meta: Meta,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub spec: TaskSpec,
    #[serde(rename = "ServiceID", skip_serializing_if = "String::is_empty")]
    pub service_id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub slot: u32,
    #[serde(rename = "NodeID", skip_serializing_if = "String::is_empty")]
    pub node_id: String,
    pub status: TaskStatus,
    pub desired_state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_iteration: Option<super::ObjectVersion>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks_attachments: Vec<Attachment>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskStatus {
    pub timestamp: String,
    pub state: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub err: String,
    /// skep's extension: `Err` as data. Clients read it with [`TaskStatus::reason`].
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "known_reason")]
    pub reason: Option<Reason>,
    /// skep's extension: a client has stopped the container of a task that keeps its state.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_status: Option<ContainerStatus>,
    pub port_status: PortStatus,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerStatus {
    #[serde(rename = "ContainerID")]
    pub container_id: String,
    #[serde(rename = "PID")]
    pub pid: u32,
    #[serde(rename = "ExitCode")]
    pub exit_code: i32,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortStatus {
    #[serde(rename = "Ports", skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortConfig>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Attachment {
    pub network: ClusterNetwork,
    pub addresses: Vec<String>,
}

impl Task {
    /// Whether its state is final.
    pub fn has_ended(&self) -> bool {
        matches!(self.status.state.as_str(), "complete" | "shutdown" | "failed" | "rejected" | "remove" | "orphaned")
    }
}

impl TaskStatus {
    /// Why the task failed or waits. Without a known code, the sentence is the reason.
    pub fn reason(&self) -> Option<Reason> {
        self.reason.clone().or_else(|| (!self.err.is_empty()).then(|| Reason::other(&self.err)))
    }
}

/// A code of a later release must not make the whole task unreadable.
fn known_reason<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Reason>, D::Error> {
    Ok(serde_json::from_value(serde_json::Value::deserialize(deserializer)?).ok())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_reason_is_read_from_its_code_or_else_from_the_sentence() {
        let read = |status| from_value::<TaskStatus>(status).unwrap().reason();
        let missing = Some(Reason::BindSourceMissing { path: "/srv/images".into() });
        let shown = json!(TaskStatus { reason: missing.clone(), ..TaskStatus::default() });
        assert_eq!(shown["Reason"], json!({"Code": "BindSourceMissing", "Path": "/srv/images"}));
        assert_eq!(read(shown), missing);
        assert_eq!(read(json!({"Err": "too hot", "Reason": {"Code": "Overheated"}})), Some(Reason::other("too hot")));
        assert_eq!(read(json!({"State": "running"})), None);
    }
}
