//! A stack as the planner takes it.

use std::collections::BTreeMap;

use skep_proto::model::stack::wanted::{FileWanted, Wanted};

use crate::stack::{Follower, Stack};

impl From<&Stack> for Wanted {
    fn from(stack: &Stack) -> Self {
        let networks = stack.parts.networks.iter().map(|n| (n.annotations.name.clone(), n.clone()));
        let services = stack.parts.services.iter().map(|service| {
            let spec = service.whole_spec();
            (spec.annotations.name.clone(), spec)
        });
        let files = stack.parts.files.iter().map(|file| FileWanted {
            kind: file.kind,
            key: file.key.clone(),
            name: file.name.clone(),
            is_named: file.is_named,
            has_content: file.content.is_some(),
        });
        let followers = stack
            .followers
            .iter()
            .map(|Follower { before, now }| (now.annotations.name.clone(), (before.clone(), now.clone())));
        let other_names = stack.parts.services.iter().map(|s| (s.spec.annotations.name.clone(), s.other_names.clone()));
        Self {
            name: stack.name.clone(),
            networks: networks.collect(),
            external_networks: stack.parts.external_networks.iter().map(|(name, _)| name.clone()).collect(),
            files: files.collect(),
            services: services.collect(),
            objects: stack.objects.clone(),
            namespaces: stack.namespaces.clone(),
            directives: stack.parts.directives.clone(),
            origins: stack.origins.clone(),
            scope: stack.scope.clone(),
            is_rollback: false,
            is_amendment: false,
            followers: followers.collect(),
            other_names: other_names.collect(),
            unsettled: BTreeMap::new(),
            checkout: stack.checkout.clone(),
            sources: stack.kept.clone(),
        }
    }
}
