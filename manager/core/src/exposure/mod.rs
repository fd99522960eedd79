//! What the loss of a node, and of all nodes, would cost each stack. Pure. Plans, findings, the dashboard and
//! `skep stack protect` show this one table.

pub mod data;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::command_line::quote;
use skep_proto::labels::{BACKUP_LABEL, STACK_LABEL};
use skep_proto::model::backup::{Place as TargetPlace, SavedBackup};
use skep_proto::model::document::Kind;
use skep_proto::model::image_transfer::{ImageCopies, LocalImages};
use skep_proto::model::kube::namespace;
use skep_proto::model::node::NodeState;
use skep_proto::model::protection::Protection;
use skep_proto::model::stack::points::Points;
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::standby::{LEASE, Lag};
use skep_proto::model::transfer::TransferStage;
use skep_proto::model::{ClusterVolume, Node, NodeId, ServiceSpec, Timestamp, sent_files};
use skep_proto::units::format_duration;

use self::data::{Copies, Data, Place};
use crate::view::View;

/// The name of the row for what kubectl and Helm have stored.
pub const OBJECTS: &str = "the objects and Secrets";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Exposure {
    pub stack: String,
    /// The one in force.
    pub policy: Option<Policy>,
    pub points: Points,
    pub has_target: bool,
    pub data: Vec<Exposed>,
}

/// Storage, an image that no registry has, or the objects of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Exposed {
    pub name: String,
    /// Host name; empty if it has no single node.
    pub node: String,
    /// It changes with releases: an image, or [`OBJECTS`].
    pub is_image: bool,
    pub if_node_dies: IfNodeDies,
    /// By the host name of each standby: when its copy was last verified.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub verified: BTreeMap<String, Option<Timestamp>>,
    /// The time of its last backup that is not on its own node.
    pub backup: Option<Timestamp>,
    /// That backup is in a bucket, and so outlives the cluster.
    pub is_offsite: bool,
    /// Why it has less than its stack's policy asks for.
    pub obstacle: Option<Obstacle>,
    /// The user wants no copy of it.
    pub is_declined: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IfNodeDies {
    /// It is empty, or another node has it too.
    NoLoss,
    Standby {
        node: String,
        every: Duration,
        is_automatic: bool,
        /// Other managers are down, so the cluster would have no leader without the node.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        awaits_managers: bool,
        /// `None` until the standby has measured it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lag: Option<Lag>,
        /// Further nodes whose copies are current. `lag` holds for all of them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        others: Vec<String>,
    },
    /// What its backup lacks is lost.
    #[default]
    NoStandby,
    /// It is on no node.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// Its move or its first copy is not complete.
    Copying,
    Failed(String),
    NoNode,
    NodePath,
    PerNode,
    Elsewhere,
    Unnamed,
    /// It fails over apart from the stack's other data.
    Apart,
}

/// What all stacks need of one state.
struct Facts<'a> {
    state: &'a View,
    copies: Copies,
    records: BTreeMap<String, Arc<ClusterVolume>>,
    images: LocalImages,
    managers: usize,
    live_managers: BTreeSet<NodeId>,
}

impl Exposure {
    /// Of the stacks with services or a restore, and of the namespaces with backups, by name. A document that cannot be read is a finding of its own.
    pub fn of_all(state: &View) -> Vec<Self> {
        let services = state.services();
        let mut stacks = BTreeMap::<_, Vec<_>>::new();
        for spec in services.iter().map(|service| &service.spec) {
            if let Some(stack) = spec.annotations.labels.get(STACK_LABEL) {
                stacks.entry(&**stack).or_default().push(spec);
            }
        }
        let points = state.documents(&Kind::Points.prefix());
        let is_restored = |name: &str| state.points(name).is_ok_and(|points| points.is_restoring());
        for name in
            points.iter().map(|one| one.namespace()).filter(|name| is_namespace(state, name) || is_restored(name))
        {
            stacks.entry(name).or_default();
        }
        if stacks.is_empty() {
            return Vec::new();
        }
        let facts = Facts::of(state);
        stacks.into_iter().map(|(stack, specs)| facts.exposure(stack, &specs)).collect()
    }

    pub fn of(state: &View, stack: &str) -> Self {
        let services = state.services();
        let specs = services
            .iter()
            .map(|service| &service.spec)
            .filter(|spec| spec.annotations.labels.get(STACK_LABEL).is_some_and(|own| own == stack));
        Facts::of(state).exposure(stack, &specs.into_iter().collect::<Vec<_>>())
    }

    /// `None` unless the stack is protected.
    pub fn protection(&self) -> Option<Protection> {
        self.policy.as_ref().filter(|policy| policy.is_on).map(Policy::protection)
    }
}

impl<'a> Facts<'a> {
    fn of(state: &'a View) -> Self {
        let nodes = state.nodes();
        let managers: Vec<_> = nodes.iter().filter(|node| node.manager.is_some()).collect();
        let live = managers.iter().filter(|node| !matches!(node.state, NodeState::Down | NodeState::Disconnected));
        Self {
            state,
            copies: Copies::of(state),
            records: state.volumes().into_iter().map(|record| (record.path.clone(), record)).collect(),
            images: state.local_images().unwrap_or_default(),
            managers: managers.len(),
            live_managers: live.map(|node| node.id).collect(),
        }
    }

    fn exposure(&self, stack: &str, services: &[&ServiceSpec]) -> Exposure {
        let policy = self.state.policy(stack).unwrap_or_default();
        let points = self.state.points(stack).unwrap_or_default();
        let all = self.copies.data(stack, services.iter().copied());
        let gathered =
            all.iter().filter_map(|data| self.record(data)).filter(|record| record.gathered_with().is_some());
        let is_apart = gathered.map(|record| record.owner).collect::<BTreeSet<_>>().len() > 1;
        let mut data: Vec<_> = all.iter().map(|data| self.storage(data, policy.as_ref(), &points, is_apart)).collect();
        let images: BTreeSet<_> = services.iter().flat_map(|spec| spec.task.images()).collect();
        data.extend(images.into_iter().filter_map(|image| self.image(image, points.history.last.as_ref())));
        if services.iter().any(|spec| spec.is_of_kubectl()) || (services.is_empty() && is_namespace(self.state, stack))
        {
            data.push(Exposed {
                is_image: true,
                if_node_dies: if self.managers > 1 { IfNodeDies::NoLoss } else { IfNodeDies::NoStandby },
                ..self.row(OBJECTS.to_owned(), None, points.history.last.as_ref())
            });
        }
        data.dedup();
        data.iter_mut().for_each(|one| one.is_declined |= policy.as_ref().is_some_and(|policy| !policy.is_on));
        let has_target = self.state.cluster().is_some_and(|cluster| !cluster.backup_targets.is_empty());
        Exposure { stack: stack.to_owned(), policy, points, has_target, data }
    }

    fn record(&self, data: &Data) -> Option<&ClusterVolume> {
        let (name, node) = data.place.source()?;
        Some(self.records.get(&ClusterVolume::path(name, node))?)
    }

    fn storage(&self, data: &Data, policy: Option<&Policy>, points: &Points, is_apart: bool) -> Exposed {
        let record = self.record(data);
        let node = data.place.source().and_then(|(_, node)| self.state.node(node));
        let history = record.and_then(|record| record.backups.as_ref());
        // Its own last backup may be the part of a point that has failed.
        let is_in_point = history.is_some_and(|history| points.sources.contains(&history.lineage));
        let [own, of_point] = [history, is_in_point.then_some(&points.history)].map(|history| {
            self.row(data.name.clone(), node.as_deref(), history.and_then(|history| history.last.as_ref()))
        });
        let mut row = std::cmp::max_by_key(own, of_point, |row| (row.is_offsite, row.backup));
        row.is_declined =
            policy.is_some_and(|policy| policy.exclude.contains(&data.name)) || record.is_some_and(declines);
        let wants_standby = policy.is_some_and(|policy| policy.protection().standbys > 0);
        let obstacle = match &data.place {
            Place::PerNode => Some(Obstacle::PerNode),
            Place::Unnamed => Some(Obstacle::Unnamed),
            Place::Elsewhere => {
                row.if_node_dies = IfNodeDies::Unknown;
                Some(Obstacle::Elsewhere)
            }
            Place::Folder { .. } => wants_standby.then_some(Obstacle::NodePath),
            Place::Volume { name, .. } => match record.map_or(Err(Obstacle::NoNode), |record| self.standby(record)) {
                Ok(standby) => {
                    row.if_node_dies = standby;
                    is_apart.then_some(Obstacle::Apart)
                }
                Err(Obstacle::NoNode) if node.is_some_and(|node| node.description.is_volume_empty(name)) => {
                    row.if_node_dies = IfNodeDies::NoLoss;
                    None
                }
                Err(obstacle) => wants_standby.then_some(obstacle),
            },
        };
        row.verified = record.map(|record| self.verified(record)).unwrap_or_default();
        if policy.is_some_and(|policy| policy.is_on) && !row.is_declined {
            row.obstacle = obstacle;
        }
        row
    }

    fn standby(&self, record: &ClusterVolume) -> Result<IfNodeDies, Obstacle> {
        let mut obstacle = if record.is_busy() { Obstacle::Copying } else { Obstacle::NoNode };
        let mut usable = Vec::new();
        for standby in &record.standbys {
            let Some(node) = self.state.node(standby.node) else { continue };
            let name = node.description.hostname.clone();
            obstacle = match node.description.transfers.iter().find(|report| report.epoch == standby.epoch) {
                _ if node.state != NodeState::Ready => Obstacle::Failed(format!("its standby {name} is down")),
                Some(report) if report.stage == TransferStage::Failed => Obstacle::Failed(report.error.clone()),
                Some(report) if let Some(damage) = report.damage() => {
                    Obstacle::Failed(format!("its copy on {name} is damaged: {}", damage.what))
                }
                Some(report) if record.moving.is_none() => {
                    usable.push((report.lag, name));
                    continue;
                }
                Some(_) | None => Obstacle::Copying,
            };
        }
        // The newest copy takes over, unless its node fails too.
        usable.sort_by_key(|(lag, _)| (lag.is_none(), *lag));
        let mut usable = usable.into_iter();
        let (newest, node) = usable.next().ok_or(obstacle)?;
        let Protection { interval: every, max_loss, .. } = record.protection();
        let is_current = |lag: Lag| !lag.exceeds(Lag::late(every).min(max_loss));
        let (lags, others): (Vec<_>, Vec<_>) = usable.filter(|(lag, _)| lag.is_some_and(is_current)).unzip();
        let lag = lags.last().copied().unwrap_or(newest);
        let keeps_leader =
            self.managers >= 3 || self.state.node(record.owner).is_some_and(|owner| owner.manager.is_none());
        let is_automatic = record.is_leased && keeps_leader && !lag.is_some_and(|lag| lag.exceeds(max_loss));
        let survivors = self.live_managers.iter().filter(|manager| **manager != record.owner).count();
        let awaits_managers = keeps_leader && survivors <= self.managers / 2;
        Ok(IfNodeDies::Standby { node, every, is_automatic, awaits_managers, lag, others })
    }

    fn verified(&self, record: &ClusterVolume) -> BTreeMap<String, Option<Timestamp>> {
        let mut verified = BTreeMap::new();
        for standby in &record.standbys {
            let Some(node) = self.state.node(standby.node) else { continue };
            let report = node.description.transfers.iter().find(|report| report.epoch == standby.epoch);
            let at = report.and_then(|report| report.check.as_ref()?.verified_at);
            verified.insert(node.description.hostname.clone(), at);
        }
        verified
    }

    fn image(&self, reference: &str, last: Option<&SavedBackup>) -> Option<Exposed> {
        let ImageCopies { nodes, error } = self.images.images.get(reference)?;
        let name = match sent_files::is_image(reference) {
            true => "the sent files".to_owned(),
            false => format!("the image {}", reference.split('@').next()?),
        };
        let only = if let [only] = nodes[..] { self.state.node(only) } else { None };
        Some(Exposed {
            is_image: true,
            if_node_dies: if nodes.len() > 1 { IfNodeDies::NoLoss } else { IfNodeDies::NoStandby },
            obstacle: (!error.is_empty()).then(|| Obstacle::Failed(error.clone())),
            ..self.row(name, only.as_deref(), last)
        })
    }

    fn row(&self, name: String, node: Option<&Node>, last: Option<&SavedBackup>) -> Exposed {
        let cluster = self.state.cluster();
        let target = last.and_then(|last| {
            Some((last.at, &cluster.as_ref()?.backup_targets.iter().find(|target| target.name == last.target)?.place))
        });
        let (backup, is_offsite) = match target {
            Some((at, TargetPlace::Bucket(_))) => (Some(at), true),
            Some((at, TargetPlace::Folder(folder))) if node.is_none_or(|node| node.id != folder.node) => {
                (Some(at), false)
            }
            Some((_, TargetPlace::Folder(_))) | None => (None, false),
        };
        Exposed {
            name,
            node: node.map(|node| node.description.hostname.clone()).unwrap_or_default(),
            backup,
            is_offsite,
            ..Exposed::default()
        }
    }
}

pub fn is_namespace(state: &View, name: &str) -> bool {
    namespace::exists(name, |path| state.document(path))
}

/// Whether the volume's own label says that it needs no backup.
pub fn declines(record: &ClusterVolume) -> bool {
    record.own_labels().get(BACKUP_LABEL).is_some_and(|schedule| schedule == "never")
}

impl Exposed {
    pub fn has_one_copy(&self) -> bool {
        self.if_node_dies == IfNodeDies::NoStandby && self.backup.is_none()
    }

    /// For people, like the next two.
    pub fn loss_with_node(&self, now: Timestamp) -> String {
        match &self.if_node_dies {
            IfNodeDies::NoLoss => "nothing".into(),
            IfNodeDies::Standby { node, every, is_automatic, awaits_managers, lag, others } => {
                let loss = match *lag {
                    Some(Lag { bound, worst }) => {
                        // Such a node writes until its lease ends, and sends no round.
                        let cut_off = is_automatic.then(|| format!("{} if cut off", format_duration(bound + LEASE)));
                        let worst = (worst > bound).then(|| format!("{} in the last day", format_duration(worst)));
                        let remarks = cut_off.into_iter().chain(worst).collect::<Vec<_>>().join(", ");
                        let remarks = if remarks.is_empty() { remarks } else { format!(" ({remarks})") };
                        format!("up to {}{remarks}", format_duration(bound))
                    }
                    None => format!("about {}", format_duration(*every)),
                };
                let mut nodes: Vec<_> = others.iter().chain([node]).map(String::as_str).collect();
                nodes.sort_unstable();
                let nodes = nodes.join(" or ");
                let how = if *is_automatic { "" } else { " on your command" };
                let when = if *awaits_managers { " once another manager is back" } else { "" };
                format!("{loss}; {nodes} takes over{how}{when}")
            }
            IfNodeDies::NoStandby => self.loss_since(self.backup, now),
            IfNodeDies::Unknown => "unknown".into(),
        }
    }

    pub fn loss_with_cluster(&self, now: Timestamp) -> String {
        match self.if_node_dies {
            IfNodeDies::Unknown => "unknown".into(),
            _ => self.loss_since(if self.is_offsite { self.backup } else { None }, now),
        }
    }

    /// For people: when each standby's copy was last verified.
    pub fn verifications(&self, now: Timestamp) -> String {
        let describe = |(node, at): (&String, &Option<Timestamp>)| match at {
            Some(at) => format!("{node} {} ago", rounded_up(now.since(*at))),
            None => format!("{node} not yet"),
        };
        self.verified.iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    pub fn explanation(&self) -> Option<String> {
        let name = &self.name;
        Some(match self.obstacle.as_ref()? {
            Obstacle::Copying => format!("{name} is being copied"),
            Obstacle::Failed(why) => format!("{name} has no current second copy: {why}"),
            Obstacle::NoNode => format!(
                "{name} has no standby: no other node is active, has disk space, and can run all services of the stack's data with their constraints and reservations"
            ),
            Obstacle::NodePath if name.starts_with('/') => {
                format!("{name} is a path of {}, which can have backups but no standby", self.node)
            }
            Obstacle::NodePath => format!(
                "{name} is a path of {}, which can have no standby: `skep apply --import {}` makes it a volume",
                self.node,
                quote(name)
            ),
            Obstacle::PerNode => format!("{name} cannot be protected: each node has its own"),
            Obstacle::Unnamed => format!("{name} cannot be protected: it has no name, and ends with its task"),
            Obstacle::Elsewhere => {
                format!("{name} cannot be protected: it has options or a plugin, and no node keeps its data")
            }
            Obstacle::Apart => {
                format!(
                    "{name} fails over apart from other data of the stack: no node suits all the services that use \
                     the data"
                )
            }
        })
    }

    fn loss_since(&self, backup: Option<Timestamp>, now: Timestamp) -> String {
        match backup {
            None => "everything".into(),
            Some(_) if self.is_image => "releases since the backup".into(),
            Some(at) => format!("{}, since the backup", rounded_up(now.since(at))),
        }
    }
}

fn rounded_up(time: Duration) -> String {
    match time.as_secs().div_ceil(60).max(1) {
        minutes @ ..120 => format!("{minutes} min"),
        minutes => format!("{} h", minutes.div_ceil(60)),
    }
}
