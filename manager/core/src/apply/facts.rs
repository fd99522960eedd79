//! The inputs and the result of deciding what the mounts of a Compose file become.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::stack::plan::{Loss, LossKind, Refusal};
use skep_proto::model::stack::wanted::checkout::Digests;
use skep_proto::model::survey::{FoundContainer, Survey, SurveyQuery};
use skep_proto::model::{NodeId, ServiceSpec};

use super::Remarks;
use crate::release::{Earlier, Replaced};

/// Facts from nodes and registries that the cluster's state does not contain.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Nodes that have not answered have no entry.
    pub surveys: BTreeMap<NodeId, Survey>,
    /// The services whose tasks the apply creates or replaces anyway, with the volumes of their images if those are known.
    pub replaced: BTreeMap<String, Option<Vec<String>>>,
    /// By service, the `VOLUME`s of its present image. Only services whose tasks may have anonymous volumes have an
    /// entry.
    pub present: BTreeMap<String, Option<Vec<String>>>,
}

#[derive(Debug, Default)]
pub struct Resolved {
    /// The changed specs, by name.
    pub services: BTreeMap<String, ServiceSpec>,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    pub refusals: Vec<Refusal>,
    pub empty_starts: Vec<EmptyStart>,
    /// Storage that would get a writer beside its present one.
    pub second_writers: Vec<Loss>,
    pub takeover: Takeover,
    pub node_paths: Vec<NodePath>,
    /// The images for [`Facts::present`], by service.
    pub present_images: BTreeMap<String, String>,
    /// The questions to the nodes on which the result depends. The result is provisional until a survey has answered
    /// them.
    pub query: SurveyQuery,
}

/// A relative path that is a folder or file of a node.
#[derive(Debug, Clone)]
pub struct NodePath {
    /// As the Compose file has it.
    pub path: String,
    /// The digests of the client's files.
    pub digests: Digests,
    /// A service that mounts it.
    pub service: String,
    /// The absolute path on `nodes`. `nodes` is empty if this is the folder that the client sees.
    pub source: String,
    pub nodes: BTreeSet<NodeId>,
}

/// A service would start on empty or outdated storage, although data or backups exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EmptyStart {
    pub service: String,
    /// The name of the storage, as the file writes it.
    pub name: String,
    pub beside: Beside,
}

/// Where the data is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Beside {
    /// The target had other storage, which is in `place`.
    Renamed {
        target: String,
        old: String,
        place: String,
    },
    /// On a node where these services cannot run.
    OutOfReach {
        node: String,
        services: String,
    },
    SilentNodes(String),
    /// This path of a node, which no longer exists.
    Missing(String),
    /// In this volume, whose name suggests that it holds a path below the storage.
    Unrecorded(String),
    /// In volumes that end with the present tasks.
    Unnamed,
    /// This path of a node, which the client lacks.
    Folder(String),
    /// In an anonymous volume that this container has written since an earlier takeover.
    Container {
        container: String,
        stack: String,
    },
    OtherStack,
    /// In backups. The text says which backups a target has, and how to restore them.
    Backups(String),
}

impl EmptyStart {
    /// Adds the empty start to `remarks` as a loss.
    pub fn add_to(self, remarks: &mut Remarks) {
        let text = self.text();
        if !remarks.losses.iter().any(|known| known.text == text) {
            remarks.losses.push(Loss::new(LossKind::Data, &self.name, &self.service, text));
        }
    }

    pub fn text(&self) -> String {
        let name = &self.name;
        match &self.beside {
            Beside::Renamed { target, old, place } => format!(
                "{target} was {old} and is now {name}, but what containers wrote there is in {place}, and is not \
                 carried over: mount the old storage again, or mount both and copy the data"
            ),
            Beside::OutOfReach { node, services } => format!(
                "{name} is on {node}, where {services} can no longer run, and starts empty elsewhere: copy it to another \
                 node first"
            ),
            Beside::SilentNodes(nodes) => {
                format!(
                    "{nodes} did not answer, and may have {name}, which starts empty elsewhere: apply again when all \
                     nodes answer"
                )
            }
            Beside::Missing(place) => {
                format!(
                    "{name} was {place}, which is gone, so it starts without that data: if the project has moved, \
                     apply from its new directory"
                )
            }
            Beside::Unrecorded(volume) => {
                format!(
                    "{name} starts without the volume {volume}, which seems to hold a path below {name}: mount that \
                     path too"
                )
            }
            Beside::Unnamed => format!(
                "{name} starts without the data that the present tasks have there, in anonymous volumes that are \
                 removed with them: save the data with `skep cp` first"
            ),
            Beside::Folder(place) => {
                format!(
                    "{name} starts empty, but {place} has content: to keep that content, add --import \
                     {name}=NODE:/FOLDER"
                )
            }
            Beside::Container { container, stack } => format!(
                "{name} is from an earlier apply, and lacks what the container {container} has written since: after `skep \
                 stack storage rm {stack} {name}` it is copied again"
            ),
            Beside::OtherStack => format!(
                "{name} starts without the data that another stack has under that path: stacks share only an absolute \
                 path or an external volume"
            ),
            Beside::Backups(what) => format!("{name} starts empty, but {what}"),
        }
    }
}

/// The containers of `docker compose up` that an apply stops. They are not removed, so that there is a way back.
#[derive(Debug, Clone, Default)]
pub struct Takeover(pub BTreeMap<NodeId, Vec<FoundContainer>>);

impl Takeover {
    /// Refuses each takeover. Used for a token that has no rights over plain containers.
    pub fn refusals(&self, stack: &str) -> impl Iterator<Item = Refusal> {
        self.0.values().flatten().map(move |FoundContainer { name, service, .. }| Refusal {
            about: format!("{stack}_{}", service.as_deref().unwrap_or_default()),
            message: format!("only an admin's apply takes over the container {name}: run `docker compose down` first"),
        })
    }

    /// The running containers, which an undo starts again.
    pub fn replaced(self) -> impl Iterator<Item = Replaced> {
        let all = self.0.into_iter().flat_map(|(node, containers)| containers.into_iter().map(move |one| (node, one)));
        all.filter(|(_, found)| found.is_running).map(|(node, found)| Replaced {
            name: found.name.clone(),
            earlier: Earlier::Container { node, found: Box::new(found) },
        })
    }
}
