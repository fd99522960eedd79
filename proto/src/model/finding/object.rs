//! What a finding is about.

use serde::{Deserialize, Serialize};

/// By name. In JSON it is `{"Kind": "Volume", "Name": "data"}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Json", into = "Json")]
pub enum Object {
    Cluster,
    /// What a backup of the managers holds.
    ManagerState,
    Node(String),
    Service(String),
    Stack(String),
    Volume(String),
    HostPath(String),
    /// By host and path.
    Route(String),
    /// By host.
    Certificate(String),
    /// A Kubernetes object or a record of skep's own, by its path.
    Document(String),
    /// Only received: a kind of a later release, or empty from a release without objects.
    Unknown {
        kind: String,
        name: String,
    },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Json {
    kind: String,
    name: String,
}

impl Object {
    pub fn kind_and_name(&self) -> (&str, &str) {
        match self {
            Self::Cluster => ("Cluster", ""),
            Self::ManagerState => ("ManagerState", ""),
            Self::Node(name) => ("Node", name),
            Self::Service(name) => ("Service", name),
            Self::Stack(name) => ("Stack", name),
            Self::Volume(name) => ("Volume", name),
            Self::HostPath(name) => ("HostPath", name),
            Self::Route(name) => ("Route", name),
            Self::Certificate(name) => ("Certificate", name),
            Self::Document(name) => ("Document", name),
            Self::Unknown { kind, name } => (kind, name),
        }
    }
}

impl From<Json> for Object {
    fn from(Json { kind, name }: Json) -> Self {
        match kind.as_str() {
            "Cluster" => Self::Cluster,
            "ManagerState" => Self::ManagerState,
            "Node" => Self::Node(name),
            "Service" => Self::Service(name),
            "Stack" => Self::Stack(name),
            "Volume" => Self::Volume(name),
            "HostPath" => Self::HostPath(name),
            "Route" => Self::Route(name),
            "Certificate" => Self::Certificate(name),
            "Document" => Self::Document(name),
            _ => Self::Unknown { kind, name },
        }
    }
}

impl From<Object> for Json {
    fn from(object: Object) -> Self {
        let (kind, name) = object.kind_and_name();
        Self { kind: kind.to_owned(), name: name.to_owned() }
    }
}
