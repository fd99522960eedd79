//! A restore brings back no right that was taken away, and removes no guard that was added.
//!
//! | object | is left alone |
//! |---|---|
//! | the namespace, with its level of pod security; all else outside of namespaces | if it exists |
//! | a role or a binding | if it exists; or, in a namespace that exists, if it would give a right to an account that exists |
//! | a NetworkPolicy | if the namespace has any |
//! | an Ingress | if it has a guard now, as is the Secret with its users; or if it would serve a guarded path without one |
//! | the Secret with a token of an account | always, since a deleted one is a revoked token |

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;
use skep_backend::namespace_objects::Review;
use skep_manifest::kube::IngressGuard;
use skep_proto::model::{Document, Labels};

use super::{Object, is_transient, items, listed, restore, text};
use crate::kinds::known;
use crate::view::{World, meta};

const TOKEN: &str = "kubernetes.io/service-account-token";

pub fn review(world: &World, namespace: &str, saved: &[Object<'_>]) -> Review {
    let present = |kind| world.documents(known(kind), Some(namespace));
    let (mut kept, mut guarded) = (BTreeSet::new(), Vec::new());
    for ingress in present("Ingress") {
        let object = meta::content(&ingress);
        let Some(IngressGuard { users }) = guard(&object) else { continue };
        kept.extend(users.map(|name| Document::path("secrets", namespace, &name)));
        kept.insert(ingress.path.clone());
        guarded.extend(addresses(&object));
    }
    let policies = present("NetworkPolicy");
    kept.extend(policies.iter().map(|policy| policy.path.clone()));
    let bindings = Vec::from_iter(present("RoleBinding").iter().map(|binding| meta::content(binding)));
    let is_new = world.document(known("Namespace"), "", namespace).is_none()
        && world.contents(namespace).iter().all(|one| is_transient(one, &meta::content(one)));
    let is_kept = |object: &&Object<'_>| {
        let (exists, value) = (world.0.document(object.path).is_some(), &object.value);
        if object.is("RoleBinding") || object.is("ClusterRoleBinding") {
            exists || !(is_new || items(&value["subjects"]).all(|subject| is_new_account(world, namespace, subject)))
        } else if object.is("Role") {
            exists || bindings.iter().any(|binding| binding["roleRef"]["name"] == value["metadata"]["name"])
        } else if object.is("NetworkPolicy") {
            !policies.is_empty()
        } else if object.is("Ingress") {
            let is_below =
                |(host, path): (String, String)| guarded.iter().any(|own| own.0 == host && path.starts_with(&own.1));
            guard(value).is_none() && addresses(value).into_iter().any(is_below)
        } else {
            (exists && object.is_shared()) || (object.is("Secret") && value["type"] == TOKEN)
        }
    };
    kept.extend(saved.iter().filter(is_kept).map(|object| object.path.to_owned()));
    Review { notes: notes(world, saved, &kept), kept }
}

fn notes(world: &World, saved: &[Object<'_>], kept: &BTreeSet<String>) -> Vec<String> {
    let (mut absent, mut different) = (Vec::new(), BTreeSet::from_iter(kept.iter().map(String::as_str)));
    for object in saved.iter().filter(|object| kept.contains(object.path)) {
        let present = world.0.document(object.path);
        absent.extend(present.is_none().then_some(object.path));
        if object.is_shared() || present.is_none_or(|present| restore::is_same(&meta::content(&present), &object.value))
        {
            different.remove(object.path);
        }
    }
    let absent = listed(absent.into_iter())
        .map(|names| format!("not restored, because that could undo a revocation or a guard: {names}"));
    let different = listed(different.into_iter()).map(|names| format!("today's rights and guards stay: {names}"));
    absent.into_iter().chain(different).collect()
}

/// An account that returns has another uid, so its earlier tokens stay invalid.
fn is_new_account(world: &World, namespace: &str, subject: &Value) -> bool {
    let (of, name) = (text(&subject["namespace"]), text(&subject["name"]));
    subject["kind"] == "ServiceAccount"
        && ["", namespace].contains(&of)
        && name != "default"
        && world.document(known("ServiceAccount"), namespace, name).is_none()
}

fn guard(ingress: &Value) -> Option<IngressGuard> {
    IngressGuard::of(Labels::deserialize(&ingress["metadata"]["annotations"]).ok()?)
}

/// The host and the path of each rule.
fn addresses(ingress: &Value) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for rule in items(&ingress["spec"]["rules"]) {
        let paths = items(&rule["http"]["paths"]).map(|one| text(&one["path"]).trim_end_matches('/').to_owned());
        all.extend(paths.map(|path| (text(&rule["host"]).to_owned(), path)));
    }
    all
}
