//! Which namespaces of Kubernetes one node has been sent. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::labels::NETWORK_LABEL;
use skep_proto::model::document::Kind;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::session::AssignmentChange;
use skep_proto::model::{NetworkId, Version};

use crate::store::State;

#[derive(Debug, Default)]
pub struct SentNamespaces(BTreeMap<String, Sent>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    /// Of the namespace's document.
    Version(Version),
    /// [`Namespace::closed`].
    Closed,
    /// The node has no use for this version.
    Skipped(Version),
}

impl SentNamespaces {
    /// A node with pods gets all namespaces, because its pods may connect to those of any other. Other nodes
    /// get those with frontends.
    pub fn diff(&mut self, view: &State, networks: &BTreeSet<NetworkId>, out: &mut Vec<AssignmentChange>) {
        let mut networks = networks.iter().filter_map(|id| view.networks().get(*id));
        let has_pods = networks.any(|network| network.spec.annotations.labels.contains_key(NETWORK_LABEL));
        let mut before = std::mem::take(&mut self.0);
        let prefix = Kind::Namespace.prefix();
        for document in view.documents().named_with_prefix(&prefix) {
            let name = document.namespace();
            let version = document.meta.version;
            let mut sent = before.remove(name);
            if sent != Some(Sent::Version(version)) && (has_pods || sent != Some(Sent::Skipped(version))) {
                let put = |namespace| AssignmentChange::PutNamespace(Arc::new(namespace));
                match (document.read::<Namespace>(), sent) {
                    (Ok(namespace), _) if !has_pods && !namespace.has_frontends() => {
                        out.extend(sent.and_then(|sent| removal(name.to_owned(), sent)));
                        sent = Some(Sent::Skipped(version));
                    }
                    (Ok(namespace), _) => {
                        out.push(put(namespace));
                        sent = Some(Sent::Version(version));
                    }
                    // The node keeps the policies that it has.
                    (Err(_), Some(Sent::Version(_) | Sent::Closed)) => {}
                    (Err(_), None | Some(Sent::Skipped(_))) if !has_pods => {}
                    // The first set of a session replaces them, so it has to deny.
                    (Err(_), None | Some(Sent::Skipped(_))) => {
                        out.push(put(Namespace::closed(name, view.services().values().map(|service| &**service))));
                        sent = Some(Sent::Closed);
                    }
                }
            }
            self.0.extend(sent.map(|sent| (name.to_owned(), sent)));
        }
        out.extend(before.into_iter().filter_map(|(name, sent)| removal(name, sent)));
    }
}

fn removal(name: String, sent: Sent) -> Option<AssignmentChange> {
    (!matches!(sent, Sent::Skipped(_))).then_some(AssignmentChange::RemoveNamespace(name))
}

#[cfg(test)]
mod tests {
    use skep_core::world::World;
    use skep_proto::model::document::Stored;
    use skep_proto::model::secret::SecretData;

    use super::*;

    #[test]
    fn a_node_keeps_its_policies_or_denies_everything_while_their_document_cannot_be_read() {
        let mut world = World::new();
        world.add_zoned_node("n1", "");
        let network = world.add_network_with("pods", |spec| {
            spec.annotations.labels.insert(NETWORK_LABEL.into(), "true".into());
        });
        world.add_workload("shop/db", 1, |_| {});
        world.add_workload("other/db", 1, |_| {});
        let diff = |sent: &mut SentNamespaces, world: &World| {
            let mut out = Vec::new();
            sent.diff(&world.view(), &[network].into(), &mut out);
            out.into_iter()
                .map(|change| match change {
                    AssignmentChange::PutNamespace(namespace) => Arc::unwrap_or_clone(namespace),
                    other => panic!("{other:?}"),
                })
                .collect::<Vec<_>>()
        };
        let mut old = SentNamespaces::default();
        let mut new = SentNamespaces::default();
        let sound = diff(&mut old, &world).remove(1);

        world.put_document(&Namespace::path("shop"), SecretData(r#"{"format":2}"#.into()));
        assert_eq!(diff(&mut old, &world), []);
        let Namespace { workloads, policies, .. } = diff(&mut new, &world).remove(1);
        assert_eq!(workloads.iter().map(|workload| &*workload.service).collect::<Vec<_>>(), ["shop_db"]);
        assert!(policies[0].pods.is_empty());
        assert_eq!((&policies[0].ingress, &policies[0].egress), (&Some(vec![]), &Some(vec![])));
        assert_eq!(diff(&mut new, &world), []);

        world.put_document(&Namespace::path("shop"), sound.content());
        assert_eq!([diff(&mut old, &world), diff(&mut new, &world)], [[sound.clone()], [sound]]);
    }
}
