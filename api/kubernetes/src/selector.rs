//! Label and field selectors of queries (apimachinery `pkg/labels`, `pkg/fields`), and label selectors in objects.
//! This reads them; [`LabelSelector`] evaluates them.

use serde_json::Value;
use skep_proto::model::kube::selector::{Operator, Requirement, Selector as LabelSelector};

use crate::kinds::Kind;
use crate::names::{is_label_value, is_qualified};

/// Which objects of a list a client wants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selector {
    labels: LabelSelector,
    fields: Vec<Term>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    path: String,
    absent: &'static str,
    test: Requirement,
}

/// A field that can be selected.
#[derive(Clone, Copy)]
struct Field {
    /// Its name in selectors.
    name: &'static str,
    /// Its paths in objects. The first with a value counts.
    path: &'static str,
    /// Its text where it is absent.
    absent: &'static str,
}

const fn plain(name: &'static str) -> Field {
    with_default(name, "")
}

const fn with_default(name: &'static str, absent: &'static str) -> Field {
    Field { name, path: name, absent }
}

const NAME: Field = plain("metadata.name");

/// The fields of kinds besides name and namespace (Kubernetes, "Field Selectors").
const FIELDS: &[(&str, Field)] = &[
    ("Pod", plain("spec.nodeName")),
    ("Pod", plain("spec.restartPolicy")),
    ("Pod", plain("spec.schedulerName")),
    ("Pod", with_default("spec.serviceAccountName", "default")),
    ("Pod", with_default("spec.hostNetwork", "false")),
    ("Pod", plain("status.phase")),
    ("Pod", plain("status.podIP")),
    ("Pod", Field { name: "status.podIPs", path: "status.podIP", absent: "" }),
    ("Pod", plain("status.nominatedNodeName")),
    ("Event", plain("involvedObject.kind")),
    ("Event", plain("involvedObject.namespace")),
    ("Event", plain("involvedObject.name")),
    ("Event", plain("involvedObject.uid")),
    ("Event", plain("involvedObject.apiVersion")),
    ("Event", plain("involvedObject.resourceVersion")),
    ("Event", plain("involvedObject.fieldPath")),
    ("Event", plain("reason")),
    ("Event", plain("reportingComponent")),
    ("Event", Field { name: "source", path: "source.component|reportingComponent", absent: "" }),
    ("Event", plain("type")),
    ("Secret", plain("type")),
    ("Service", plain("spec.clusterIP")),
    ("Service", plain("spec.type")),
    ("Namespace", plain("status.phase")),
    ("Node", with_default("spec.unschedulable", "false")),
    ("ReplicaSet", with_default("status.replicas", "0")),
    ("ReplicationController", with_default("status.replicas", "0")),
    ("Job", Field { name: "status.successful", path: "status.succeeded", absent: "0" }),
];

impl Selector {
    /// # Errors
    /// A malformed term, or a field that the kind does not offer.
    pub fn read(kind: Option<&Kind>, labels: &str, fields: &str) -> Result<Self, String> {
        let mut depth = 0;
        let terms = labels.split(|c| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            c == ',' && depth == 0
        });
        let label =
            |term| label(term).ok_or_else(|| format!("unable to parse requirement {term:?} of the label selector"));
        let mut is_escaped = false;
        let fields = fields.split(|c| {
            let was_escaped = std::mem::replace(&mut is_escaped, false);
            is_escaped = c == '\\' && !was_escaped;
            c == ',' && !was_escaped
        });
        let requirements =
            if labels.trim().is_empty() { Vec::new() } else { terms.map(label).collect::<Result<_, _>>()? };
        Ok(Self {
            labels: LabelSelector { requirements },
            fields: fields.filter(|term| !term.is_empty()).map(|term| field(kind, term)).collect::<Result<_, _>>()?,
        })
    }

    /// Selects only the object of this name.
    pub fn only(&mut self, name: &str) {
        self.fields.insert(
            0,
            Term {
                path: NAME.path.to_owned(),
                absent: "",
                test: requirement(NAME.name, Operator::In, vec![name.to_owned()]),
            },
        );
    }

    pub fn matches(&self, object: &Value) -> bool {
        let find = |path: &str| Some(path.split('.').fold(object, |at, key| &at[key])).filter(|found| !found.is_null());
        let text = |term: &Term| match term.path.split('|').find_map(find) {
            None => term.absent.to_owned(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        };
        matches_labels(&self.labels, &object["metadata"]["labels"])
            && self.fields.iter().all(|term| term.test.holds(Some(&text(term))))
    }

    /// The only name that can match, if there is one.
    pub fn name(&self) -> Option<&str> {
        let of_name = self.fields.iter().find(|term| term.path == NAME.path && term.test.operator == Operator::In);
        of_name?.test.values.first().map(String::as_str)
    }

    pub fn reads_metadata_only(&self) -> bool {
        self.fields.iter().all(|term| term.path.starts_with("metadata."))
    }
}

fn label(term: &str) -> Option<Requirement> {
    let term = term.trim();
    if let Some(key) = term.strip_prefix('!').map(str::trim) {
        return is_qualified(key).then(|| requirement(key, Operator::Absent, Vec::new()));
    }
    let (key, rest) =
        term.split_at(term.find(|c: char| c.is_whitespace() || "=!<>(".contains(c)).unwrap_or(term.len()));
    let rest = rest.trim_start();
    let value = |text: &str| Some(text.trim().to_owned()).filter(|value| is_label_value(value));
    let set = |list: &str| list.trim().strip_circumfix('(', ')')?.split(',').map(value).collect::<Option<_>>();
    let operator = ["==", "!=", "=", ">", "<", "in", "notin", ""].into_iter().find(|word| rest.starts_with(word))?;
    let bound = |text: &str| value(text).filter(|value| value.parse::<i64>().is_ok());
    let (operator, values) = match (operator, &rest[operator.len()..]) {
        ("", "") => (Operator::Exists, Vec::new()),
        ("=" | "==", text) => (Operator::In, vec![value(text)?]),
        ("!=", text) => (Operator::NotIn, vec![value(text)?]),
        (">", text) => (Operator::Greater, vec![bound(text)?]),
        ("<", text) => (Operator::Less, vec![bound(text)?]),
        ("in", list) => (Operator::In, set(list)?),
        ("notin", list) => (Operator::NotIn, set(list)?),
        _ => return None,
    };
    is_qualified(key).then(|| requirement(key, operator, values))
}

fn requirement(key: &str, operator: Operator, values: Vec<String>) -> Requirement {
    Requirement { key: key.to_owned(), operator, values }
}

fn field(kind: Option<&Kind>, term: &str) -> Result<Term, String> {
    let invalid = || format!("invalid field selector: can't understand {term:?}");
    let (name, written) = term.split_once('=').ok_or_else(invalid)?;
    let (name, is_negated) = name.strip_suffix('!').map_or((name, false), |name| (name, true));
    let written = if is_negated { written } else { written.strip_prefix('=').unwrap_or(written) };
    let mut written = written.chars();
    let mut value = String::new();
    while let Some(c) = written.next() {
        value.push(match c {
            '\\' => written.next().filter(|c| "\\,=".contains(*c)).ok_or_else(invalid)?,
            '=' => return Err(invalid()),
            c => c,
        });
    }
    let of_kind = FIELDS.iter().filter(|(of, _)| kind.is_some_and(|kind| *of == kind.kind)).map(|(_, field)| *field);
    let custom = kind.and_then(Kind::custom).into_iter().flat_map(|custom| &custom.version().selectable);
    let is_renamed = kind.is_some_and(|kind| kind.group() == "events.k8s.io");
    let rename = |text: &str| match is_renamed {
        true => text.replace("involvedObject", "regarding").replace("reportingComponent", "reportingController"),
        false => text.to_owned(),
    };
    let of_kind = of_kind.filter(|field| !is_renamed || field.name != "source");
    let builtin = [NAME, plain("metadata.namespace")].into_iter().chain(of_kind);
    let mut fields = builtin
        .map(|Field { name, path, absent }| (rename(name), rename(path), absent))
        .chain(custom.map(|path| (path.clone(), path.clone(), "")));
    let (_, path, absent) =
        fields.find(|field| field.0 == name).ok_or_else(|| format!("field label not supported: {name}"))?;
    Ok(Term {
        path,
        absent,
        test: requirement(name, if is_negated { Operator::NotIn } else { Operator::In }, vec![value]),
    })
}

/// Reads a `LabelSelector` of meta/v1. `None` for null and for an invalid one, which select nothing; an empty one
/// selects all.
pub fn read_label_selector(selector: &Value) -> Option<LabelSelector> {
    selector.as_object()?;
    let mut read = read_pairs(&selector["matchLabels"])?;
    for term in selector["matchExpressions"].as_array().into_iter().flatten() {
        let operator = Operator::named(term["operator"].as_str()?);
        let operator = operator.filter(|operator| !matches!(operator, Operator::Greater | Operator::Less))?;
        let values = term["values"].as_array().into_iter().flatten().map(|value| text_of(value).map(str::to_owned));
        read.requirements.push(requirement(term["key"].as_str()?, operator, values.collect::<Option<_>>()?));
    }
    Some(read)
}

fn read_pairs(pairs: &Value) -> Option<LabelSelector> {
    let pair = |(key, value): (&String, &Value)| Some((key.clone(), text_of(value)?.to_owned()));
    pairs.as_object().into_iter().flatten().map(pair).collect::<Option<_>>().map(LabelSelector::of_labels)
}

/// Go decodes null as an empty string.
fn text_of(value: &Value) -> Option<&str> {
    value.as_str().or(value.is_null().then_some(""))
}

fn matches_labels(selector: &LabelSelector, labels: &Value) -> bool {
    selector.matches_with(|key| text_of(labels.get(key)?))
}

/// Whether a `LabelSelector` of meta/v1 selects an object with these labels.
pub fn matches_label_selector(selector: &Value, labels: &Value) -> bool {
    read_label_selector(selector).is_some_and(|selector| matches_labels(&selector, labels))
}

/// Whether a `LabelSelector` of an object, or a plain map of labels, selects these labels. An empty one selects nothing
/// here: no workload or Service can have it.
pub fn selects(selector: &Value, labels: &Value) -> bool {
    let is_plain = !(selector["matchLabels"].is_object() || selector["matchExpressions"].is_array());
    let selector = if is_plain { read_pairs(selector) } else { read_label_selector(selector) };
    selector.is_some_and(|selector| !selector.is_empty() && matches_labels(&selector, labels))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_have_the_forms_of_kubectl() {
        let object = json!({"metadata": {"name": "a", "labels": {"app": "web", "tier": "x", "n": "5"}}, "spec": {"nodeName": "n1"}});
        for (labels, fields, expected) in [
            ("", "", true),
            ("app=web,tier", "", true),
            ("app==web,!other", "", true),
            ("app in (db, web),tier notin (y)", "", true),
            ("app in(db,web), tier notin(y) ,n>4,n < 6,other!=", "", true),
            ("", "spec.hostNetwork==false,metadata.name!=a\\,b", true),
            ("n>5", "", false),
            ("app!=web", "", false),
            ("app notin (web)", "", false),
            ("", "metadata.name=a,spec.nodeName!=n2", true),
            ("", "spec.nodeName=n2", false),
        ] {
            assert_eq!(read(labels, fields).unwrap().matches(&object), expected, "{labels} {fields}");
        }
        assert_eq!(read("", "metadata.name=a").unwrap().name(), Some("a"));
    }

    fn read(labels: &str, fields: &str) -> Result<Selector, String> {
        Selector::read(Some(crate::kinds::known("Pod")), labels, fields)
    }

    #[test]
    fn malformed_selectors_and_unknown_fields_are_refused() {
        for labels in ["env!=a;b", "a,", ",", "a b", "a in b", "a in (b", "!a=b", "=b", "a=b=c", "a>x", "A_/b", "a(b)"]
        {
            assert!(read(labels, "").is_err(), "{labels}");
        }
        assert_eq!(read("", "status.Phase!=Running"), Err("field label not supported: status.Phase".to_owned()));
        for fields in ["metadata.name", "type=x", "metadata.name=a=b", "metadata.name=a\\b", "metadata.name in (a)"] {
            assert!(read("", fields).is_err(), "{fields}");
        }
    }

    #[test]
    fn selectors_of_objects_select_labels() {
        let labels = json!({"app": "web"});
        assert!(selects(&json!({"app": "web"}), &labels) && selects(&json!({"matchLabels": {"app": "web"}}), &labels));
        assert!(!selects(&json!({}), &labels) && !selects(&json!({"app": "db"}), &labels));
        let expression = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["web", "db"]}]});
        assert!(selects(&expression, &labels));
    }

    /// "Labels and Selectors", and `LabelSelectorAsSelector` of apimachinery.
    #[test]
    fn a_selector_means_the_same_in_a_query_and_in_an_object() {
        let object = json!({"metadata": {"labels": {"app": "web", "tier": ""}}});
        let labels = &object["metadata"]["labels"];
        for (query, key, operator, values, expected) in [
            ("app in (db,web)", "app", "In", json!(["db", "web"]), true),
            ("other in (web)", "other", "In", json!(["web"]), false),
            ("app notin (web)", "app", "NotIn", json!(["web"]), false),
            ("other notin (web)", "other", "NotIn", json!(["web"]), true),
            ("tier", "tier", "Exists", Value::Null, true),
            ("!tier", "tier", "DoesNotExist", Value::Null, false),
        ] {
            let selector = json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]});
            let of_query = read(query, "").unwrap().matches(&object);
            assert_eq!(
                [of_query, matches_label_selector(&selector, labels), selects(&selector, labels)],
                [expected; 3],
                "{query}"
            );
        }
        assert!(matches_label_selector(&json!({}), labels) && !matches_label_selector(&Value::Null, labels));
        let of_nodes = json!({"matchExpressions": [{"key": "app", "operator": "Gt", "values": ["1"]}]});
        assert_eq!(read_label_selector(&of_nodes), None);
    }
}
