//! What viewers and operators see of the API's JSON: the fields in `fields.txt`. Any other field is left out, so that a new
//! one is hidden until somebody lists it.
//!
//! A line is `TYPE FIELD…`, and may be repeated for more fields. A rule applies to a value, or to each item of a list.
//!
//! | field | shows |
//! |---|---|
//! | `Name` | texts, numbers and booleans, but no objects |
//! | `Name:TYPE`, `Name:%TYPE` | the fields of that type; a mapping of such objects |
//! | `Name:@labels` | a mapping of texts, without those that repeat a manifest, and without confidential values |
//! | `Name:@keys` | a mapping without its values |
//! | `Name:@names` | `NAME=VALUE` without the value |
//! | `Name:@program` | the first word of a command |
//! | `Name:@row` | the first word of each cell in the rows of ps(1) |
//! | `Name:@hidden` | only that there is a value |
//! | `Name:@action` | the action of an event, without the command of an exec |
//! | `Name:@content` | the content of a config, unless it is a revision of a stack |
//! | `Name:@reason` | a task's [`Reason`] without its free text |
//! | `Name:@error` | the sentence of the `Reason` beside it, without its free text |
//! | `Name:@all` | everything: for measurements and reports that are written for viewers |

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::{Map, Value};
use skep_proto::labels::CONFIDENTIAL_LABEL;
pub use skep_proto::labels::REVISION_LABEL;
use skep_proto::model::status::Reason;
use skep_proto::settings::{is_confidential, is_listed_as_confidential};

/// In place of a value.
pub const HIDDEN: &str = "(hidden)";
/// The annotation with a copy of a manifest, which may have become a label.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The rule of each field, by type.
static TYPES: LazyLock<HashMap<&str, HashMap<&str, &str>>> = LazyLock::new(|| {
    let mut types: HashMap<&str, HashMap<&str, &str>> = HashMap::new();
    for (name, fields) in include_str!("fields.txt").lines().filter_map(|line| line.split_once(' ')) {
        let fields = fields.split(' ').map(|field| field.split_once(':').unwrap_or((field, "")));
        types.entry(name).or_default().extend(fields);
    }
    types
});

/// The visible part of a value; `rule` is a type, or one of the table above.
pub fn show(rule: &str, value: Value) -> Value {
    apply(rule, value).unwrap_or_default()
}

/// Makes [`show`] keep the labels that an object lists as confidential.
pub fn unmark_labels(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.remove(CONFIDENTIAL_LABEL);
            members.values_mut().for_each(unmark_labels);
        }
        Value::Array(items) => items.iter_mut().for_each(unmark_labels),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Whether `show` knows the rule.
pub fn is_rule(rule: &str) -> bool {
    let special = [
        "", "@labels", "@keys", "@names", "@program", "@row", "@hidden", "@action", "@content", "@reason", "@error",
        "@all",
    ];
    special.contains(&rule) || TYPES.contains_key(rule.trim_start_matches('%'))
}

fn apply(rule: &str, value: Value) -> Option<Value> {
    match (rule, value) {
        ("@all", value) | (_, value @ Value::Null) => Some(value),
        ("@reason", value) => serde_json::to_value(reason_for_viewers(value)?).ok(),
        ("@program", Value::Array(words)) => {
            let rules = std::iter::once(rule).chain(std::iter::repeat("@hidden"));
            Some(words.into_iter().zip(rules).filter_map(|(word, rule)| apply(rule, word)).collect())
        }
        (_, Value::Array(items)) => Some(items.into_iter().filter_map(|item| apply(rule, item)).collect()),
        (_, Value::Object(members)) => object(rule, members).map(Value::Object),
        ("" | "@content", plain) => Some(plain),
        (_, Value::String(text)) => shortened(rule, &text).map(Value::from),
        (_, Value::Bool(_) | Value::Number(_)) => None,
    }
}

fn reason_for_viewers(value: Value) -> Option<Reason> {
    serde_json::from_value(value).ok().map(Reason::for_viewers)
}

fn shortened<'a>(rule: &str, text: &'a str) -> Option<&'a str> {
    Some(match rule {
        "@names" => text.split_inclusive('=').next().unwrap_or_default(),
        "@program" | "@row" => text.split_whitespace().next().filter(|word| !word.contains('=')).unwrap_or_default(),
        "@action" if text.starts_with("exec_") => text.split(':').next().unwrap_or_default(),
        "@action" => text,
        "@hidden" if text.is_empty() => "",
        "@hidden" => HIDDEN,
        _ => return None,
    })
}

fn object(rule: &str, members: Map<String, Value>) -> Option<Map<String, Value>> {
    let is_revision = members.get("Labels").is_some_and(|labels| labels.get(REVISION_LABEL).is_some());
    let reason = members.get("Reason").cloned().and_then(reason_for_viewers);
    let confidential = members.get(CONFIDENTIAL_LABEL).and_then(Value::as_str).unwrap_or_default().to_owned();
    let members = members.into_iter();
    let each = |rule: &str, (key, value): (String, Value)| match rule {
        "@error" => Some((key, reason.as_ref()?.to_string().into())),
        _ => Some((key, apply(rule, value)?)),
    };
    Some(match (rule, rule.strip_prefix('%')) {
        ("@labels", _) => {
            let is_hidden = |key: &str| is_confidential(key) || is_listed_as_confidential(key, &confidential);
            let rule_of = |key: &str| if is_hidden(key) { "@hidden" } else { "" };
            members.filter(|(key, _)| key != LAST_APPLIED).filter_map(|label| each(rule_of(&label.0), label)).collect()
        }
        ("@keys", _) => members.filter_map(|member| each("@hidden", member)).collect(),
        (_, Some(values)) => members.filter_map(|member| each(values, member)).collect(),
        (_, None) => {
            let fields = TYPES.get(rule)?;
            let rule_of = |key: &str| fields.get(key).copied().filter(|rule| !(is_revision && *rule == "@content"));
            members.filter_map(|member| each(rule_of(&member.0)?, member)).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_rule_of_the_table_exists() {
        let rules = TYPES.values().flat_map(HashMap::values);
        assert_eq!(rules.filter(|rule| !is_rule(rule)).collect::<Vec<_>>(), Vec::<&&str>::new());
    }

    #[test]
    fn only_listed_fields_are_shown() {
        let spec = json!({"Name": "web", "Later": "x", "Labels": {"a": "b", LAST_APPLIED: "x"}, "TaskTemplate": {
            "ContainerSpec": {"Image": {"Later": "x"}, "Env": ["A=x=x", "B"], "Command": ["sh -c x", "x"], "Args": ["x"]},
            "LogDriver": {"Name": "splunk", "Options": {"token": "x"}},
            "Pod": {"Containers": [{"name": "side", "env": ["C=x"], "args": ["x"]}]}}});
        let shown = json!({"Name": "web", "Labels": {"a": "b"}, "TaskTemplate": {
            "ContainerSpec": {"Env": ["A=", "B"], "Command": ["sh", HIDDEN], "Args": [HIDDEN]},
            "LogDriver": {"Name": "splunk", "Options": {"token": HIDDEN}},
            "Pod": {"Containers": [{"name": "side", "env": ["C="], "args": [HIDDEN]}]}}});
        assert_eq!(show("ServiceSpec", spec), shown);
    }

    #[test]
    fn the_hooks_of_backups_are_hidden() {
        let labels = |dump| json!({"Labels": {"skep.backup.dump": dump, "skep.backup.timeout": "1m"}});
        assert_eq!(show("ServiceSpec", labels("mysqldump -px")), labels(HIDDEN));
    }

    #[test]
    fn the_request_headers_of_routes_are_hidden() {
        let labels =
            |text| json!({"Labels": {"skep.route.request-headers": text, "skep.route.api.request-headers": text}});
        assert_eq!(show("ServiceSpec", labels("Authorization: x")), labels(HIDDEN));
    }

    #[test]
    fn configs_show_their_content_and_revisions_of_stacks_do_not() {
        let config = json!({"Spec": {"Labels": {}, "Data": "eA=="}});
        assert_eq!(show("Config", config.clone()), config);
        let revision = json!({"Spec": {"Labels": {REVISION_LABEL: "1"}, "Data": "eA=="}});
        assert_eq!(show("Config", revision), json!({"Spec": {"Labels": {REVISION_LABEL: "1"}}}));
    }

    #[test]
    fn the_error_of_a_task_is_built_from_its_code() {
        let reason = |detail| json!({"Code": "Exited", "ExitCode": 1, "IsOutOfMemory": false, "Detail": detail});
        let shown = json!({"Err": "task: non-zero exit (1): only an admin sees the details",
            "Reason": reason("only an admin sees the details")});
        assert_eq!(show("TaskStatus", json!({"Err": "x", "Reason": reason("x")})), shown);
        assert_eq!(show("TaskStatus", json!({"Err": "x", "Reason": {"Code": "Later", "Detail": "x"}})), json!({}));
    }

    #[test]
    fn events_do_not_repeat_commands() {
        let actions = json!([{"Action": "exec_start: psql -W x"}, {"Action": "health_status: healthy"}]);
        assert_eq!(show("Event", actions), json!([{"Action": "exec_start"}, {"Action": "health_status: healthy"}]));
    }

    #[test]
    fn a_failure_lacks_the_output_of_its_health_check() {
        let failures = json!({"Failures": [{"Lines": ["a"], "HealthOutput": "x"}]});
        assert_eq!(show("TaskFailures", failures), json!({"Failures": [{"Lines": ["a"]}]}));
    }
}
