//! Findings about stored documents that cannot be read: what is closed meanwhile, and what discarding one costs.

use skep_proto::command_line::quote;
use skep_proto::model::Document;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::{Cause, Kind};
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::kube::data;

use crate::overview::Overview;

pub fn find(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.documents.unreadable.iter().map(|(document, cause)| {
        let path = &document.path;
        let (effect, afterwards) = consequences(document);
        let (code, upgrade) = match cause {
            Cause::Damaged => (Code::DocumentDamaged, None),
            Cause::LaterVersion(_) => {
                (Code::DocumentTooNew, Some(Advice::text("Upgrade the managers to the release that wrote it")))
            }
        };
        let discard = if upgrade.is_some() { "Or discard it" } else { "Discard it" };
        let discard =
            Advice::command(&format!("{discard}{afterwards}"), format!("skep doctor --discard {}", quote(path)));
        Finding {
            outcome: Outcome::Failed,
            topic: format!("document-{path}"),
            problem: format!("The stored document {path} {cause}"),
            cause: effect.into(),
            advice: upgrade.into_iter().chain([discard]).collect(),
            since: document.meta.updated_at,
            ..Finding::new(code, Object::Document(path.clone()))
        }
    })
}

/// The effect, and the rest of the sentence "Discard it".
fn consequences(document: &Document) -> (&'static str, &'static str) {
    match Kind::of(document) {
        Some(Kind::AcmeAccount) => ("No certificate is ordered or renewed.", "; skep then registers a new account"),
        Some(Kind::Activity) => ("`skep changes` may lack a console or a deleted volume.", ""),
        Some(Kind::Applied) => (
            "It holds the Services and network policies of a stack. No change reaches its namespace.",
            ", and apply the stack again",
        ),
        Some(Kind::Follow) => {
            ("No commit of the stack's repository is deployed.", ", and run `skep stack follow` again")
        }
        Some(Kind::Images) => (
            "Built images get no second copy, and no stack is backed up.",
            "; skep then looks for them on the nodes again",
        ),
        Some(Kind::Points) => (
            "The stack is neither backed up nor restored.",
            "; its backups stay, and the next one begins a new lineage",
        ),
        Some(Kind::Policy) => {
            ("No stack is backed up, and none gets further standbys.", ", and run `skep stack protect --default` again")
        }
        Some(Kind::Previews) => (
            "No preview of the project begins, is deployed or ends.",
            ", remove the stacks of its previews, and run `skep preview set` again",
        ),
        Some(Kind::Logins) => ("Nodes pull images without the stored logins.", ", and run `skep registry login` again"),
        Some(Kind::SealingKey) => (
            "No encrypted secret can be opened.",
            " only if no backup of the managers has it: all secrets must then be encrypted again",
        ),
        Some(Kind::Apply | Kind::Target) => ("Its apply ends as failed.", ", and apply the stack again"),
        Some(Kind::Certificate) => (
            "The certificate is not renewed, and a gateway loses it when its node connects to the managers again.",
            "; skep then gets a new certificate",
        ),
        Some(Kind::Claim) => (
            "It says which volume the claim has. The workloads of its namespace run, but no change reaches them.",
            " only if no earlier claim had this name, or after you have removed the volumes of those: the claim then \
             gets the first volume of its name",
        ),
        Some(Kind::SessionKey) => ("Nobody can sign in to the dashboard.", "; the next link makes a new key"),
        Some(Kind::Namespace) => (
            "It holds the Services, network policies and disruption budgets of its namespace. Nodes keep what they \
             have, or deny all connections of its pods. No drain evicts them, and no change reaches the workloads.",
            "; skep then makes it again from the namespace's objects",
        ),
        Some(Kind::ClosedRoute) => ("The guarded path of a removed service may fall to a wider route.", ""),
        Some(Kind::HostRecords) => ("The DNS records of its host stay as they are.", "; skep then writes it again"),
        Some(Kind::WayIn) => ("DNS records stay as they are, and no node gets the floating address.", ""),
        Some(Kind::Routes) => {
            ("Rules of its Ingress that lack something may not answer 503.", "; skep then writes it again")
        }
        Some(Kind::Pod) => ("No change reaches the workloads of its namespace.", ", and label the pod again"),
        Some(Kind::Problem) => ("`kubectl describe` does not show why the workload is not deployed.", ""),
        Some(Kind::Setting) => ("The Kubernetes API is off.", ", and run `skep kubeconfig` again"),
        Some(Kind::Stack) => (
            "It holds the stack's storage, variables and rights. Its applies are refused.",
            ", apply the stack again, and set its variables and rights again",
        ),
        Some(Kind::Token) => ("The token is refused.", ", and create the token again"),
        Some(Kind::Release | Kind::ReleasePart) => (
            "It holds a release with its specs. Applies and rollbacks of its stack are refused.",
            ", which removes the release from the history, and apply the stack again",
        ),
        Some(Kind::Undo) => ("Its release is not undone.", ", and apply the stack again"),
        Some(Kind::Webhook) => ("The webhook gets no messages.", ", and add the webhook again"),
        None if document.is_own() => ("A later release uses it; this one does not.", ""),
        None if data::is_data(&document.path) => {
            ("Pods keep the values that they have, and new pods may wait for it.", ", and apply the object again")
        }
        None => (
            "The object cannot be changed, and no change may reach the workloads that depend on it.",
            ", which deletes the object, and apply it again",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use skep_core::stacks::Draft;
    use skep_proto::model::secret::SecretData;

    use crate::findings::{Outputs, find, summary};
    use crate::overview::testing::{Observed, Sample};
    use crate::overview::{Audience, Overview};

    fn store(world: &mut Sample, path: &str, content: &'static str) {
        world
            .documents
            .push(Arc::new(Draft::new(None, path.into(), SecretData(content.into())).into_document(&mut rand::rng())));
    }

    #[test]
    fn each_unreadable_document_is_a_failure_with_the_safe_action_first() {
        let mut world = Sample::new(&["m1"]);
        store(&mut world, "settings.skep//kubernetes", "{}");
        store(&mut world, "tokens.skep//ci", r#"{"format":3}"#);
        store(&mut world, "webhooks.skep//a b", "{");
        let overview = world.overview();
        let found = find(&overview, &Outputs::new());
        assert_eq!(
            found.iter().map(|finding| (&*finding.problem, &*finding.advice[0].command)).collect::<Vec<_>>(),
            [
                ("The stored document tokens.skep//ci has version 3, which only a later release can read", ""),
                ("The stored document webhooks.skep//a b is damaged", "skep doctor --discard 'webhooks.skep//a b'"),
            ]
        );
        assert_eq!(summary(&overview, &found), "2 stored documents cannot be read");
    }

    #[test]
    fn a_document_is_read_again_when_it_has_changed() {
        let mut world = Sample::new(&["m1"]);
        store(&mut world, "settings.skep//kubernetes", "{}");
        let earlier = world.overview();
        let document = Arc::make_mut(&mut world.documents[0]);
        document.content = SecretData::default();
        document.meta.version.0 = 1;
        assert_eq!(
            Overview::after(Some(&earlier), &world.state(), &BTreeMap::new(), Audience::Admins)
                .documents
                .unreadable
                .len(),
            1
        );
    }
}
