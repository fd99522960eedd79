//! Events of the cluster's objects: the differences between two versions of the state, in Docker's words.
//!
//! Every manager derives them from its own replica, so each reports the events of all objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_backend::counters::TaskCounters;
use skep_backend::events::{Event, EventKind, EventLog};
use skep_proto::model::{Availability, Network, Node, NodeRole, NodeState, Service, ServiceMode, TaskState};
use tokio_util::sync::CancellationToken;

use super::changed_parts::changed_parts;
use super::recorded;
use crate::store::{Changes, Kind, Object, State, Store, Table};

pub async fn record(store: Arc<Store>, log: Arc<EventLog>, counters: Arc<TaskCounters>, stop: CancellationToken) {
    let (mut seen, mut watch) = store.view_and_watch();
    loop {
        let next = tokio::select! {
            () = stop.cancelled() => return,
            next = watch.next() => next,
        };
        let Some((state, changes)) = next else { return };
        between(&seen, &state, &changes).into_iter().for_each(|event| log.publish(event));
        recorded_between(&seen, &state, &changes).iter().for_each(|event| log.record(event));
        count_tasks(&seen, &state, &changes, &counters);
        seen = state;
    }
}

/// What happened between two versions, by kind and id. A manager that was too far behind to know the changes reports no
/// events for them.
fn between(old: &State, new: &State, changes: &Changes) -> Vec<Event> {
    let Changes::Some(changes) = changes else { return Vec::new() };
    let touched: BTreeSet<(Kind, u128)> =
        changes.iter().flat_map(|touched| &touched.objects).map(|object| (object.kind, object.id)).collect();
    let authors = changes.iter().flat_map(|touched| &touched.authors);
    let authors: BTreeMap<(Kind, u128), &String> =
        authors.map(|author| ((author.kind, author.id), &author.name)).collect();
    let event = |(kind, id)| {
        let event = of_object(old, new, kind, id)?;
        let author = if event.is_requested { authors.get(&(kind, id)) } else { None };
        Some(Event { author: author.map(|author| (*author).clone()).unwrap_or_default(), ..event })
    };
    touched.into_iter().filter_map(event).collect()
}

/// The changes of documents and of the cluster's settings between two versions.
fn recorded_between(old: &State, new: &State, changes: &Changes) -> Vec<Event> {
    let Changes::Some(changes) = changes else { return Vec::new() };
    let authors = changes.iter().flat_map(|touched| &touched.authors);
    let authors: BTreeMap<u128, &str> = authors.map(|author| (author.id, author.name.as_str())).collect();
    let objects = changes.iter().flat_map(|touched| &touched.objects);
    let touched: BTreeSet<(Kind, u128)> = objects.map(|object| (object.kind, object.id)).collect();
    let mut events = Vec::new();
    for (kind, id) in touched {
        let author = authors.get(&id).copied().unwrap_or_default();
        if kind == Kind::Document {
            let [before, after] = [old, new].map(|state| state.documents().by_raw_id(id).map(|document| &**document));
            events.extend(recorded::of_document(before, after, author, new.now()));
        } else if kind == Kind::Cluster
            && let Some((before, after)) = old.cluster().zip(new.cluster())
        {
            events.extend(recorded::of_cluster(before, after, author, new.now()));
        }
    }
    events
}

/// Counts the tasks of services that have failed or started between two versions.
fn count_tasks(old: &State, new: &State, changes: &Changes, counters: &TaskCounters) {
    let Changes::Some(changes) = changes else { return };
    let tasks: BTreeSet<_> = changes.iter().flat_map(|touched| &touched.tasks).map(|task| task.handle).collect();
    for (handle, row) in tasks.into_iter().filter_map(|handle| Some((handle, new.row_at(handle)?))) {
        let Some(service) = row.service.and_then(|service| new.services().lookup(service)) else { continue };
        let before = old.row_at(handle).filter(|before| before.id == row.id).map(|before| before.state);
        match row.state {
            TaskState::Running if before.is_none_or(|state| state < TaskState::Running) => {
                counters.starts.add(Duration::from_millis(row.updated_ms.saturating_sub(row.created_ms)));
            }
            TaskState::Failed | TaskState::Rejected if before.is_none_or(|state| state != row.state) => {
                counters.count_failure(&service.spec.annotations.name);
            }
            _ => {}
        }
    }
}

fn of_object(old: &State, new: &State, kind: Kind, id: u128) -> Option<Event> {
    let mut changed = Vec::new();
    let found = match kind {
        Kind::Service => {
            let of = |table: &Table<Service>| table.by_raw_id(id).filter(|s| !s.pending_delete).cloned();
            let change = ObjectChange::between(of(old.services()), of(new.services()))?;
            let name = |s: &Service| s.spec.annotations.name.clone();
            let is_requested = change.is_requested(|old, new| old.spec != new.spec);
            if let ObjectChange::Updated(old, new) = &change {
                changed = changed_parts(&old.spec, &new.spec);
            }
            (EventKind::Service, change.action(), change.attributes(name, service_update), shown(&change), is_requested)
        }
        Kind::Network => {
            let of = |table: &Table<Network>| table.by_raw_id(id).filter(|n| !n.pending_delete).cloned();
            let change = ObjectChange::between(of(old.networks()), of(new.networks()))?;
            let name = |n: &Network| n.spec.annotations.name.clone();
            let is_requested = change.is_requested(|old, new| old.spec != new.spec);
            let attributes = change.attributes(name, |_, _| Vec::new());
            (EventKind::Network, change.action(), attributes, shown(&change), is_requested)
        }
        Kind::Node => {
            let change = ObjectChange::between(old.nodes().by_raw_id(id).cloned(), new.nodes().by_raw_id(id).cloned())?;
            let name = |n: &Node| n.description.hostname.clone();
            // A node is created when it joins, which somebody did there.
            let is_requested = change.is_requested(|old, new| old.spec != new.spec);
            (EventKind::Node, change.action(), change.attributes(name, node_update), shown(&change), is_requested)
        }
        Kind::Secret => {
            let change =
                ObjectChange::between(old.secrets().by_raw_id(id).cloned(), new.secrets().by_raw_id(id).cloned())?;
            let name = |s: &skep_proto::model::Secret| s.spec.annotations.name.clone();
            (EventKind::Secret, change.action(), change.attributes(name, |_, _| Vec::new()), shown(&change), true)
        }
        Kind::Config => {
            let change =
                ObjectChange::between(old.configs().by_raw_id(id).cloned(), new.configs().by_raw_id(id).cloned())?;
            let name = |c: &skep_proto::model::Config| c.spec.annotations.name.clone();
            (EventKind::Config, change.action(), change.attributes(name, |_, _| Vec::new()), shown(&change), true)
        }
        Kind::ClusterVolume => {
            let old = old.volumes().by_raw_id(id)?;
            let new = new.volumes().by_raw_id(id)?;
            let recovery = old.recovery.as_ref()?;
            if new.recovery.is_some() || old.owner == new.owner {
                return None;
            }
            let attributes = [("node.old", &old.owner_name), ("node.new", &new.owner_name)];
            let attributes = attributes.map(|(key, node)| (key.to_owned(), node.clone())).into();
            let action = if recovery.origin.is_some() { "restore" } else { "failover" };
            (EventKind::Volume, action, attributes, new.name().to_owned(), false)
        }
        Kind::Cluster | Kind::Document => return None,
    };
    let (kind, action, attributes, id, is_requested) = found;
    Some(Event {
        kind,
        action: action.into(),
        id,
        attributes,
        at: new.now(),
        is_requested,
        author: String::new(),
        changed,
    })
}

/// A property of an object, with its values before and after an update.
struct Difference {
    what: &'static str,
    old: Option<String>,
    new: Option<String>,
}

/// What happened to an object.
enum ObjectChange<T> {
    Created(Arc<T>),
    Updated(Arc<T>, Arc<T>),
    Removed(Arc<T>),
}

impl<T: Object> ObjectChange<T> {
    /// `None` if nothing of the object changed, or only the reason why its tasks wait.
    fn between(old: Option<Arc<T>>, new: Option<Arc<T>>) -> Option<Self> {
        match (old, new) {
            (None, Some(new)) => Some(Self::Created(new)),
            (Some(old), Some(new)) if old.meta().version != new.meta().version => Some(Self::Updated(old, new)),
            (Some(old), None) => Some(Self::Removed(old)),
            (Some(_), Some(_)) | (None, None) => None,
        }
    }

    fn action(&self) -> &'static str {
        match self {
            Self::Created(_) => "create",
            Self::Updated(..) => "update",
            Self::Removed(_) => "remove",
        }
    }

    /// `has_other_spec` compares the two versions of an updated object.
    fn is_requested(&self, has_other_spec: impl Fn(&T, &T) -> bool) -> bool {
        match self {
            Self::Created(_) | Self::Removed(_) => true,
            Self::Updated(old, new) => has_other_spec(old, new),
        }
    }

    fn attributes(
        &self,
        name: impl Fn(&T) -> String,
        update: impl Fn(&T, &T) -> Vec<Difference>,
    ) -> BTreeMap<String, String> {
        let (object, differences) = match self {
            Self::Created(object) | Self::Removed(object) => (object, Vec::new()),
            Self::Updated(old, new) => (new, update(old, new)),
        };
        let mut attributes = BTreeMap::from([("name".to_owned(), name(object))]);
        for Difference { what, old, new } in differences.into_iter().filter(|one| one.old != one.new) {
            attributes.extend(old.map(|value| (format!("{what}.old"), value)));
            attributes.extend(new.map(|value| (format!("{what}.new"), value)));
        }
        attributes
    }
}

fn shown<T: Object>(change: &ObjectChange<T>) -> String {
    match change {
        ObjectChange::Created(object) | ObjectChange::Updated(_, object) | ObjectChange::Removed(object) => {
            skep_proto::model::ServiceId(object.id().into().0).to_string()
        }
    }
}

/// What dockerd reports of a service's update (`daemon/cluster` of moby): replicas, image, and the state of the update.
fn service_update(old: &Service, new: &Service) -> Vec<Difference> {
    let replicas = |s: &Service| match s.spec.mode {
        ServiceMode::Replicated { replicas } => Some(replicas.to_string()),
        ServiceMode::Global | ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => None,
    };
    let image = |s: &Service| s.spec.task.containers.first().map(|c| c.image.clone());
    let state = |s: &Service| s.update_status.as_ref().map(|u| u.state.word().to_owned());
    let decision = if new.decision == old.decision { None } else { new.decision.as_ref().map(|d| d.text.clone()) };
    vec![
        Difference { what: "image", old: image(old), new: image(new) },
        Difference { what: "replicas", old: replicas(old), new: replicas(new) },
        Difference { what: "updatestate", old: state(old), new: state(new) },
        Difference { what: "decision", old: None, new: decision },
    ]
}

fn node_update(old: &Node, new: &Node) -> Vec<Difference> {
    let availability = |n: &Node| match n.spec.availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    };
    let role = |n: &Node| match n.spec.role {
        NodeRole::Worker => "worker",
        NodeRole::Manager => "manager",
    };
    let state = |n: &Node| match n.state {
        NodeState::Unknown => "unknown",
        NodeState::Down => "down",
        NodeState::Ready => "ready",
        NodeState::Disconnected => "disconnected",
    };
    let words = |what, old: &str, new: &str| Difference { what, old: Some(old.to_owned()), new: Some(new.to_owned()) };
    vec![
        words("availability", availability(old), availability(new)),
        words("role", role(old), role(new)),
        words("state", state(old), state(new)),
    ]
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use skep_core::world::World;
    use skep_proto::model::{Config, ConfigId, ConfigSpec, Meta};

    use super::super::author::sign;
    use super::*;
    use crate::store::{self, Group, Outcome};

    fn events_since(world: &World, since: &State) -> Vec<(String, String, BTreeMap<String, String>)> {
        let new = world.view();
        let objects = |state: &State| {
            let services = state.services().values().map(|s| (Kind::Service, s.id.0));
            services.chain(state.nodes().values().map(|n| (Kind::Node, n.id.0))).collect::<Vec<_>>()
        };
        let touched: BTreeSet<(Kind, u128)> = objects(since).into_iter().chain(objects(&new)).collect();
        let events = touched.into_iter().filter_map(|(kind, id)| of_object(since, &new, kind, id));
        events.map(|e| (e.kind.as_str().to_owned(), e.action, e.attributes)).collect()
    }

    #[test]
    fn events_name_the_client_that_changed_or_removed_an_object() {
        let mut world = World::new().nodes(1);
        let service = world.add_service("web", ServiceMode::Replicated { replicas: 1 }, |_| {});
        let node = world.view().nodes().values().next().unwrap().clone();
        let config = Config { id: ConfigId(9), meta: Meta::default(), spec: ConfigSpec::default() };
        world.apply(store::Change::create(&config));
        let (before, mut watch) = store::tests::publish(&mut world).view_and_watch();
        let mut service = (**before.services().get(service).unwrap()).clone();
        service.spec.task.force_update += 1;
        let config = before.configs().get(config.id).unwrap();
        let changes =
            [store::Change::update(&service), store::Change::delete(&*node), store::Change::delete(&**config)];
        for change in changes {
            let signed = sign(&Group::of(change), &world.view(), "alice");
            assert!(matches!(world.propose(vec![signed])[0], Outcome::Applied { .. }));
        }
        let (after, changes) = watch.next().now_or_never().flatten().unwrap();
        let found = between(&before, &after, &changes);
        let found: Vec<_> = found.iter().map(|e| (e.kind, e.action.as_str(), e.author.as_str(), &*e.changed)).collect();
        assert_eq!(
            found,
            [
                (EventKind::Node, "remove", "alice", &[][..]),
                (EventKind::Service, "update", "alice", &["restarted".to_owned()][..]),
                (EventKind::Config, "remove", "alice", &[][..]),
            ]
        );
    }

    fn attributes(parts: &[(&str, &str)]) -> BTreeMap<String, String> {
        parts.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn an_event_says_what_changed_and_a_removed_service_is_reported_once() {
        let mut world = World::new().nodes(1);
        let before = world.view();
        let id = world.add_service("web", ServiceMode::Replicated { replicas: 1 }, |_| {});
        assert_eq!(
            events_since(&world, &before),
            [("service".into(), "create".into(), attributes(&[("name", "web")]))]
        );

        let before = world.view();
        world.update_service(id, |s| s.spec.mode = ServiceMode::Replicated { replicas: 3 });
        let scaled = attributes(&[("name", "web"), ("replicas.old", "1"), ("replicas.new", "3")]);
        assert_eq!(events_since(&world, &before), [("service".into(), "update".into(), scaled)]);

        let before = world.view();
        let node = world.view().nodes().values().next().unwrap().id;
        world.update_node(node, |n| n.spec.availability = Availability::Drain);
        let drained = attributes(&[("name", "n1"), ("availability.old", "active"), ("availability.new", "drain")]);
        assert_eq!(events_since(&world, &before), [("node".into(), "update".into(), drained)]);

        let before = world.view();
        world.update_service(id, |s| s.pending_delete = true);
        assert_eq!(
            events_since(&world, &before),
            [("service".into(), "remove".into(), attributes(&[("name", "web")]))]
        );
        let before = world.view();
        world.settle();
        assert!(world.service(id).is_none());
        assert_eq!(events_since(&world, &before), []);
    }
}
