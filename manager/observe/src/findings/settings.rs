//! Findings about labels that do not do what their author meant. Many clients show no warnings.

use serde_json::Value;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{self, Advice, Code, Finding};
use skep_proto::model::{Document, Timestamp};
use skep_proto::settings::Object;
use skep_proto::settings::mistakes::{self, MAX_REPORTED, Mistake};

use crate::overview::Overview;

pub fn find(overview: &Overview) -> Vec<Finding> {
    let of_services = overview.services.iter().filter_map(|one| {
        let object = || finding::Object::Service(one.name().to_owned());
        finding(mistakes::of_service(&one.service.spec), object, one.name(), one.service.meta.updated_at)
    });
    let of_nodes = overview.nodes.iter().filter_map(|one| {
        let found = mistakes::of_labels(&one.node.spec.annotations.labels, Object::Node);
        finding(found, || finding::Object::Node(one.name().to_owned()), one.name(), one.node.meta.updated_at)
    });
    of_services.chain(of_nodes).chain(overview.annotated.iter().filter_map(|one| of_object(one))).collect()
}

/// For an Ingress, a claim, or the claim templates of a StatefulSet.
fn of_object(document: &Document) -> Option<Finding> {
    // Most objects have no setting, and need not be parsed.
    let text = std::str::from_utf8(&document.content.0).ok();
    let text = text.filter(|text| ["skep", "Skep", "SKEP"].iter().any(|word| text.contains(word)))?;
    let object: Value = serde_json::from_str(text).ok()?;
    let kind = object["kind"].as_str()?;
    let (parts, here) = match kind {
        "StatefulSet" => (object["spec"]["volumeClaimTemplates"].as_array()?.as_slice(), Object::Claim),
        "Ingress" => (std::slice::from_ref(&object), Object::Ingress),
        _ => (std::slice::from_ref(&object), Object::Claim),
    };
    let mut found = Vec::new();
    for part in parts {
        for (field, here) in [("annotations", here), ("labels", Object::KubernetesLabel)] {
            let keys = part["metadata"][field].as_object().into_iter().flat_map(|all| all.keys());
            found.extend(keys.filter_map(|key| mistakes::of_key(key, &[here])).take(MAX_REPORTED));
        }
    }
    found.iter_mut().for_each(|mistake| mistake.is_unsafe = here == Object::Ingress && mistake.is_about_guard());
    let name = format!("{kind} {}/{}", document.namespace(), document.name());
    let finding = finding(
        found.into_iter(),
        || finding::Object::Document(document.path.clone()),
        &name,
        document.meta.updated_at,
    )?;
    Some(Finding { topic: format!("settings-{}", document.path), ..finding })
}

/// One finding for all mistakes of an object. It fails if one leaves a route open.
fn finding<'a>(
    found: impl Iterator<Item = Mistake<'a>>,
    object: impl FnOnce() -> finding::Object,
    name: &str,
    since: Timestamp,
) -> Option<Finding> {
    let is_open = |mistake: &Mistake<'_>| mistake.is_unsafe && mistake.is_about_guard();
    let mut found: Vec<_> = found.take(MAX_REPORTED).collect();
    found.sort_by_key(|mistake| !is_open(mistake));
    let (first, others) = found.split_first()?;
    let others = others.iter().map(|mistake| {
        let text = mistake.to_string();
        format!("Also, {text}{}", if text.ends_with('?') { "" } else { "." })
    });
    Some(Finding {
        outcome: if is_open(first) { Outcome::Failed } else { Outcome::Warning },
        topic: "settings".into(),
        problem: format!("{name}: {first}"),
        cause: others.into_iter().collect::<Vec<_>>().join(" "),
        advice: vec![Advice::text("Correct or remove it, in the file or command that has set it")],
        since,
        ..Finding::new(Code::SettingInvalid, object())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::testing::{Observed, Sample};

    #[test]
    fn stored_mistakes_are_findings_and_an_open_route_fails() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("web", 0);
        let labels = [("skep.route", "a.test"), ("skep.rebalanse", "auto"), ("skep.route.allowlist", "192.0.2.0/24")];
        world.services[0].spec.annotations.labels.extend(labels.map(|(key, value)| (key.into(), value.into())));
        world.node("m1").spec.annotations.labels.insert("io.skep.alow".into(), "device".into());
        let [web, node] = &find(&world.overview())[..] else { panic!("one finding for each") };
        assert_eq!((web.outcome, node.outcome), (Outcome::Failed, Outcome::Warning));
        assert!(web.problem.ends_with("open to anybody; did you mean skep.route.allow?"), "{}", web.problem);
        assert!(web.cause.ends_with("did you mean skep.rebalance?"), "{}", web.cause);
        assert_eq!(
            node.problem,
            "m1: the label io.skep.alow is unknown and has no effect; did you mean io.skep.allow?"
        );
    }

    #[test]
    fn a_stored_claim_with_a_misspelt_backup_is_a_finding() {
        let mut world = Sample::new(&["m1"]);
        for (name, key) in [("data", "skep.bakup"), ("right", "skep.backup")] {
            let claim =
                serde_json::json!({"kind": "PersistentVolumeClaim", "metadata": {"annotations": {key: "@daily"}}});
            world.documents.push(std::sync::Arc::new(Document {
                id: skep_proto::model::DocumentId(world.documents.len() as u128),
                meta: skep_proto::model::Meta::default(),
                path: Document::path("persistentvolumeclaims", "shop", name),
                content: skep_proto::model::secret::SecretData(claim.to_string().into()),
            }));
        }
        let problems: Vec<_> = find(&world.overview()).into_iter().map(|finding| finding.problem).collect();
        let expected = "PersistentVolumeClaim shop/data: the annotation skep.bakup is unknown and has no effect; \
                        did you mean skep.backup?";
        assert_eq!(problems, [expected]);
    }
}
