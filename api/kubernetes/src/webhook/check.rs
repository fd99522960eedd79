//! Checks a configuration of webhooks that is written, beyond the rules of its single fields.

use serde_json::{Value, json};
use url::Url;

use super::VERSIONS;
use super::config::{ClientConfig, Configuration, Operation};
use crate::custom::rules::check_condition;
use crate::kinds::known;
use crate::names::is_subdomain;
use crate::schema::rules::Causes;

/// As in Kubernetes.
const MAX_CONDITIONS: usize = 64;

pub fn configuration(object: &Value, causes: &mut Causes) {
    let webhooks = match crate::types::read::<Configuration>(object) {
        Ok(read) => read.webhooks,
        Err(error) => return causes.invalid("webhooks", &object["webhooks"], error),
    };
    for (at, hook) in webhooks.iter().enumerate() {
        let path = format!("webhooks[{at}]");
        let name = &hook.name;
        if !is_subdomain(name) || name.split('.').count() < 3 {
            causes.invalid(
                format_args!("{path}.name"),
                &json!(name),
                "should be a domain with at least three segments separated by dots",
            );
        }
        if !(1..=30).contains(&hook.timeout_seconds) {
            causes.invalid(
                format_args!("{path}.timeoutSeconds"),
                &json!(hook.timeout_seconds),
                "must be between 1 and 30 seconds",
            );
        }
        client(&path, &hook.client_config, "admissionReviewVersions", &hook.admission_review_versions, causes);
        let mut refuse = |field: &str, why: &str| {
            causes.add(format_args!("{path}.{field}"), format_args!("Forbidden: the webhook {name} {why}"))
        };
        if ["", "binding"].iter().any(|sub| hook.matches(Operation::Create, known("Pod"), "v1", sub)) {
            refuse(
                "rules",
                "would not be asked about the pods of workloads, which skep creates without its API: match the workloads instead",
            );
        }
        let of_autoscalers =
            |operation, version| hook.matches(operation, known("HorizontalPodAutoscaler"), version, "");
        if Operation::ALL
            .into_iter()
            .any(|operation| of_autoscalers(operation, "v1") && !of_autoscalers(operation, "v2"))
        {
            refuse("rules", "would be sent autoscalers only in the version v2: add that");
        }
        if hook.match_conditions.len() > MAX_CONDITIONS {
            refuse("matchConditions", &format!("has more than {MAX_CONDITIONS} conditions"));
        } else if let Some(why) = hook.match_conditions.iter().find_map(|one| check_condition(&one.expression).err()) {
            refuse("matchConditions", &format!("has a condition that cannot be evaluated: {why}"));
        }
    }
}

/// What admission and conversion webhooks have in common.
pub fn client(path: &str, config: &ClientConfig, field: &str, versions: &[String], causes: &mut Causes) {
    if !versions.iter().any(|one| VERSIONS.contains(&one.as_str())) {
        causes.add(format_args!("{path}.{field}"), "Required value: must include at least one of v1, v1beta1");
    }
    let is_plain = |url: Url| {
        url.scheme() == "https"
            && url.username().is_empty()
            && url.password().or(url.query()).or(url.fragment()).is_none()
    };
    let why = match (&config.url, &config.service) {
        (Some(url), None) if !Url::parse(url).is_ok_and(is_plain) => {
            "Invalid value: the url is https://HOST[:PORT][/PATH]"
        }
        (None, Some(service)) if service.name.is_empty() || service.namespace.is_empty() || service.port == 0 => {
            "Required value: a service has a name, a namespace and a port"
        }
        (None, Some(service)) if service.path.starts_with(|first| first != '/') => {
            "Invalid value: the path must start with a '/'"
        }
        (Some(_), None) | (None, Some(_)) => return,
        (Some(_), Some(_)) | (None, None) => "Required value: exactly one of url or service is required",
    };
    causes.add(format_args!("{path}.clientConfig"), why);
}
