//! Kubernetes objects whose deletion waits for a controller that does not act.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::command_line::quote;
use skep_proto::model::Document;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};

use crate::overview::Overview;

const PATIENCE: Duration = Duration::from_mins(10);

/// One finding for each finalizer: a controller that is gone leaves all its objects.
pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut waiting = BTreeMap::<&str, Vec<_>>::new();
    for (document, deletion) in &overview.documents.terminating {
        if overview.now.since(deletion.since) < PATIENCE {
            continue;
        }
        for finalizer in &deletion.finalizers {
            waiting.entry(finalizer).or_default().push((deletion.since, document));
        }
    }
    let finding = |(finalizer, objects): (&str, Vec<(_, &Arc<Document>)>)| {
        let &(since, oldest) = objects.iter().min_by_key(|(since, _)| *since)?;
        let others = if objects.len() > 1 { format!(" and {} more", objects.len() - 1) } else { String::new() };
        let resource = oldest.resource();
        let name = oldest.name();
        let namespace = Some(oldest.namespace()).filter(|own| !own.is_empty()).map(|own| format!(" -n {}", quote(own)));
        let patch = format!(
            r#"kubectl patch {} {}{} --type merge -p '{{"metadata": {{"finalizers": null}}}}'"#,
            quote(resource),
            quote(name),
            namespace.unwrap_or_default()
        );
        Some(Finding {
            outcome: Outcome::Warning,
            topic: format!("finalizer-{finalizer}"),
            problem: format!("The deletion of {resource}/{name}{others} waits for the finalizer {finalizer}"),
            cause: "A controller has to clean up and remove it, and has not done so for ten minutes.".into(),
            advice: vec![Advice::text("Start that controller"), Advice::command("Or give its cleanup up", patch)],
            since,
            ..Finding::new(Code::DeletionBlocked, Object::Document(oldest.path.clone()))
        })
    };
    waiting.into_iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {

    use skep_core::stacks::Draft;
    use skep_proto::model::secret::SecretData;

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    #[test]
    fn a_finalizer_is_named_once_and_only_after_a_while() {
        let mut world = Sample::new(&["m1"]);
        world.now.0 = 1_800_000_000_000;
        for (id, (name, minutes, finalizer)) in (1..).zip([
            ("a", 11, "example.com/dns"),
            ("b", 12, "example.com/dns"),
            ("c", 9, "example.com/disk"),
            ("d", 60, "foregroundDeletion"),
        ]) {
            let at = jiff::Timestamp::from_second(1_800_000_000 - minutes * 60).unwrap().to_string();
            let object = serde_json::json!({"metadata": {"deletionTimestamp": at, "finalizers": [finalizer]}});
            let draft =
                Draft::new(None, format!("sites.example.com/shop/{name}"), SecretData(object.to_string().into()));
            let mut document = draft.into_document(&mut rand::rng());
            document.id.0 = id;
            world.documents.push(Arc::new(document));
        }
        let [found] = &find(&world.overview())[..] else { panic!("one finding") };
        assert_eq!(
            found.problem,
            "The deletion of sites.example.com/b and 1 more waits for the finalizer example.com/dns"
        );
        assert!(found.advice[1].command.starts_with("kubectl patch sites.example.com b -n shop --type merge"));
    }
}
