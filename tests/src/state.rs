//! Reads a lab's state through the API. Waits poll it, and starting a client for each poll would take the cluster's
//! processor time.

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::api::Api;
use crate::{Lab, TIMEOUT, eventually};

/// A task, with the words of the API.
#[derive(Debug)]
pub struct Task {
    pub id: String,
    /// The host name. Empty before the task has a node.
    pub node: String,
    pub desired: String,
    pub state: String,
    pub error: String,
}

#[derive(Debug)]
pub struct Node {
    pub name: String,
    /// `ready`, `down`…
    pub state: String,
    /// `leader`, `reachable` or `unreachable`; empty for a worker.
    pub manager: String,
    id: String,
}

impl Lab {
    pub(crate) fn client(&self, node: &str) -> Api {
        Api::new(self.socket(node), TIMEOUT)
    }

    /// The array that a node returns for a path.
    pub(crate) fn list(&self, node: &str, path: &str) -> anyhow::Result<Vec<Value>> {
        serde_json::from_value(self.client(node).get(path)?).with_context(|| format!("{path} is no list"))
    }

    /// The cluster's nodes, as the manager `from` sees them.
    ///
    /// # Errors
    /// When it does not answer, or has no leader.
    pub fn members(&self, from: &str) -> anyhow::Result<Vec<Node>> {
        let member = |node: &Value| {
            let manager = &node["ManagerStatus"];
            Node {
                name: text(&node["Description"]["Hostname"]),
                state: text(&node["Status"]["State"]),
                manager: if manager["Leader"] == true { "leader".into() } else { text(&manager["Reachability"]) },
                id: text(&node["ID"]),
            }
        };
        Ok(self.list(from, "/nodes")?.iter().map(member).collect())
    }

    /// Waits until the manager `from` sees a node in this state.
    pub fn wait_for_node(&self, from: &str, node: &str, state: &str) {
        eventually(&format!("{node} is {state}"), || {
            let members = self.members(from)?;
            ensure!(members.iter().any(|member| member.name == node && member.state == state), "{members:#?}");
            Ok(())
        });
    }

    /// Waits until the manager `from` sees all nodes of the lab ready, and all managers reachable.
    pub fn wait_for_all_nodes(&self, from: &str) {
        eventually("every node is ready and every manager reachable", || {
            let members = self.members(from)?;
            let is_well = |member: &Node| member.state == "ready" && member.manager != "unreachable";
            ensure!(members.len() == self.nodes().len() && members.iter().all(is_well), "{members:#?}");
            Ok(())
        });
    }

    /// All tasks of a service, in the order of their slots and nodes.
    ///
    /// # Errors
    /// When the node does not answer, or the service does not exist.
    pub fn tasks(&self, node: &str, service: &str) -> anyhow::Result<Vec<Task>> {
        let service = text(&self.client(node).get(&format!("/services/{service}"))?["ID"]);
        let mut tasks = self.list(node, &format!("/tasks?filters=%7B%22service%22:%5B%22{service}%22%5D%7D"))?;
        tasks.sort_by_key(|task| (task["Slot"].as_u64(), text(&task["NodeID"]), text(&task["ID"])));
        let members = self.members(node)?;
        let task = |task: &Value| {
            let member = members.iter().find(|member| task["NodeID"] == member.id);
            Task {
                id: text(&task["ID"]),
                node: member.map_or_else(|| text(&task["NodeID"]), |member| member.name.clone()),
                desired: text(&task["DesiredState"]),
                state: text(&task["Status"]["State"]),
                error: text(&task["Status"]["Err"]),
            }
        };
        Ok(tasks.iter().map(task).collect())
    }

    /// Running tasks of a service whose desired state is running, as `ID NODE` lines.
    pub fn running(&self, node: &str, service: &str) -> Vec<String> {
        let tasks = self.tasks(node, service).unwrap_or_default();
        tasks.iter().filter(|task| task.is_running()).map(|task| format!("{} {}", task.id, task.node)).collect()
    }

    /// Waits until a service has exactly `count` running tasks.
    pub fn wait_for_running(&self, node: &str, service: &str, count: usize) {
        eventually(&format!("{service} has {count} running tasks"), || {
            let tasks = self.tasks(node, service);
            let running = tasks.iter().flatten().filter(|task| task.is_running()).count();
            ensure!(running == count, "{running} run: {tasks:#?}");
            Ok(())
        });
    }

    /// Waits until the error of one of a service's tasks has these words.
    pub fn wait_for_error(&self, node: &str, service: &str, words: &str) {
        eventually(&format!("a task of {service} says: {words}"), || {
            let tasks = self.tasks(node, service)?;
            ensure!(tasks.iter().any(|task| task.error.contains(words)), "{tasks:#?}");
            Ok(())
        });
    }

    /// The ids of the containers that run on a node.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn containers(&self, node: &str) -> anyhow::Result<Vec<String>> {
        Ok(self.list(node, "/containers/json")?.iter().map(|container| text(&container["Id"])).collect())
    }
}

impl Task {
    fn is_running(&self) -> bool {
        self.desired == "running" && self.state == "running"
    }
}

pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
