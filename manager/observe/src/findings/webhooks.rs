//! Webhooks of Kubernetes that have no server. One that is given by a URL is not judged, since the state does not say
//! whether it answers.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::kube::backends::Resolved;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::view::EndpointView;
use skep_proto::model::{Document, Task, Timestamp};

use super::outage::{self, GRACE};
use crate::overview::Overview;

#[derive(Debug)]
pub struct Webhook {
    name: String,
    namespace: String,
    service: String,
    failure: Failure,
}

/// What follows when the webhook does not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    Refused,
    Ignored,
    NotConverted,
}

/// The webhooks that a stored object calls through Services.
pub fn of(document: &Document) -> Vec<Webhook> {
    let object = || serde_json::from_slice::<Value>(&document.content.0).unwrap_or_default();
    let webhook = |name: &str, of: &Value, failure| {
        let text = |key: &str| Some(of["clientConfig"]["service"][key].as_str()?.to_owned());
        Some(Webhook { name: name.to_owned(), namespace: text("namespace")?, service: text("name")?, failure })
    };
    match document.resource().split_once('.') {
        Some(("validatingwebhookconfigurations" | "mutatingwebhookconfigurations", "admissionregistration.k8s.io")) => {
            let object = object();
            let with_rules =
                object["webhooks"].as_array().into_iter().flatten().filter(|one| !one["rules"][0].is_null());
            let read = |one: &Value| {
                let failure = if one["failurePolicy"] == "Ignore" { Failure::Ignored } else { Failure::Refused };
                webhook(one["name"].as_str()?, one, failure)
            };
            with_rules.filter_map(read).collect()
        }
        Some(("customresourcedefinitions", "apiextensions.k8s.io")) => {
            let spec = &object()["spec"];
            // One version needs no conversion.
            let has_several = !spec["versions"][1].is_null();
            let found =
                has_several.then(|| webhook(document.name(), &spec["conversion"]["webhook"], Failure::NotConverted));
            found.flatten().into_iter().collect()
        }
        _ => Vec::new(),
    }
}

/// One finding for each Service, about the first of its worst webhooks: an operator often has dozens.
pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut by_service = BTreeMap::<_, Vec<_>>::new();
    for (document, webhook) in &overview.documents.webhooks {
        by_service.entry((&*webhook.namespace, &*webhook.service)).or_default().push((&**document, &**webhook));
    }
    let finding = |((namespace, service), all): ((&str, &str), Vec<(&Document, &Webhook)>)| {
        let &(document, webhook) = all.iter().min_by_key(|(_, webhook)| webhook.failure == Failure::Ignored)?;
        let (lack, began) = lack_of(overview, namespace, service)?;
        let since = began.max(document.meta.created_at);
        let others = if all.len() > 1 { format!(" and {} more", all.len() - 1) } else { String::new() };
        let (outcome, cause) = match webhook.failure {
            Failure::Refused => (Outcome::Failed, "Each write that its rules match is refused."),
            Failure::Ignored => (Outcome::Warning, "The writes that its rules match pass without it."),
            Failure::NotConverted => (Outcome::Failed, "Its objects cannot be read or written in another version."),
        };
        let pods = format!("kubectl get services,pods -n {}", quote(namespace));
        let mut advice = vec![Advice::command("Start its server", pods)];
        if webhook.failure != Failure::NotConverted {
            let delete = format!("kubectl delete {} {}", document.resource(), quote(document.name()));
            advice.push(Advice::command("Or, if its program was uninstalled, remove the webhook", delete));
        }
        (overview.now.since(since) >= GRACE).then(|| Finding {
            outcome,
            topic: format!("webhook-{namespace}/{service}"),
            problem: format!(
                "Nothing answers the webhook {}{others}: the Service {namespace}/{service} {lack}",
                webhook.name
            ),
            cause: cause.into(),
            advice,
            since,
            ..Finding::new(Code::KubernetesWebhookUnavailable, Object::Document(document.path.clone()))
        })
    };
    by_service.into_iter().filter_map(finding).collect()
}

/// What a Service lacks, and since when as far as that is known. `None` if it has a backend.
fn lack_of(overview: &Overview, namespace: &str, name: &str) -> Option<(&'static str, Timestamp)> {
    const NOT_READY: &str = "has no ready pod";
    let stored = overview.namespaces.iter().find(|document| document.namespace() == namespace);
    // One that cannot be read has a finding of its own.
    let spec = Arc::new(stored.map_or(Ok(Namespace::default()), |stored| stored.read()).ok()?);
    let Some(service) = spec.services.iter().find(|service| service.name == name) else {
        let of_docker = if stored.is_none() { overview.service(&format!("{namespace}_{name}")) } else { None };
        let Some(of_docker) = of_docker else {
            return Some(("does not exist", Timestamp(0)));
        };
        return outage::is_absent(overview, of_docker).then(|| (NOT_READY, outage::beginning(overview, of_docker).0));
    };
    let tasks_of = |name: &str| overview.service(name).into_iter().flat_map(|service| service.tasks.iter());
    let endpoints = |name: &str| tasks_of(name).filter_map(|task| endpoint(overview, task)).collect::<Vec<_>>();
    let all: BTreeMap<_, _> =
        spec.workloads.iter().map(|one| (one.service.as_str(), endpoints(&one.service))).collect();
    let resolved = Resolved::new(&spec, None, |name| all.get(name).into_iter().flatten().collect());
    if !service.external_name.is_empty() || !resolved.backends(service).is_empty() {
        return None;
    }
    let selected =
        spec.workloads.iter().filter(|one| !service.selector.is_empty() && service.selector.matches(&one.labels));
    let began = selected.filter_map(|one| overview.service(&one.service)).map(|one| outage::beginning(overview, one).0);
    Some((NOT_READY, began.max().unwrap_or_default()))
}

/// `None` unless the task serves, or may do so.
fn endpoint(overview: &Overview, task: &Task) -> Option<EndpointView> {
    let node = task.node?;
    if !outage::serves(overview, task) && !outage::may_serve(overview, task) {
        return None;
    }
    Some(EndpointView {
        task: task.id,
        service: task.service,
        node,
        name: format!("{}.{}.{}", task.service_name, task.slot, task.id),
        addresses: Vec::new(),
        mesh: None,
        serving: true,
        is_canary: false,
        is_starting: false,
        spec_version: task.spec_version,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_core::stacks::Draft;
    use skep_proto::model::document::Stored;
    use skep_proto::model::kube::namespace::{KubeService, Workload};
    use skep_proto::model::kube::selector::Selector;
    use skep_proto::model::secret::SecretData;
    use skep_proto::model::{Labels, TaskState};

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    fn store(world: &mut Sample, path: String, content: SecretData) {
        let mut document = Draft::new(None, path, content).into_document(&mut rand::rng());
        document.id.0 = world.documents.len() as u128 + 1;
        document.meta.created_at = world.now;
        world.documents.push(Arc::new(document));
    }

    #[test]
    fn a_webhook_is_named_while_its_service_has_no_ready_pod() {
        let mut world = Sample::new(&["m1"]);
        let webhook = |name: &str, policy: &str| {
            json!({"name": name, "failurePolicy": policy, "rules": [{}],
                "clientConfig": {"service": {"namespace": "shop", "name": "hook"}}})
        };
        let object = json!({"metadata": {}, "webhooks": [webhook("a.test", "Ignore"), webhook("b.test", "Fail")]});
        let path = Document::path("validatingwebhookconfigurations.admissionregistration.k8s.io", "", "guard");
        store(&mut world, path, SecretData(object.to_string().into()));
        let found =
            |world: &Sample| find(&world.overview()).into_iter().map(|f| (f.outcome, f.problem)).collect::<Vec<_>>();
        let failed = |lack: &str| {
            [(Outcome::Failed, format!("Nothing answers the webhook b.test and 1 more: the Service shop/hook {lack}"))]
        };
        assert_eq!(found(&world), [], "its server may still come");
        world.now = world.now.after(GRACE);
        assert_eq!(found(&world), failed("does not exist"));

        let labels = Labels::from([("app".into(), "hook".into())]);
        let selector = Selector::of_labels(labels.clone());
        let namespace = Namespace {
            workloads: vec![Workload { service: "shop_server".into(), labels, ..Workload::default() }],
            services: vec![KubeService { name: "hook".into(), selector, ..KubeService::default() }],
            ..Namespace::default()
        };
        store(&mut world, Namespace::path("shop"), namespace.content());
        world.add_service("shop_server", 1).task(1, "m1", TaskState::Starting);
        world.now = world.now.after(GRACE);
        assert_eq!(found(&world), failed("has no ready pod"));
        world.tasks[0].status.state = TaskState::Running;
        assert_eq!(found(&world), []);
    }
}
