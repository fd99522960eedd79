//! Label and field selectors of queries (apimachinery `pkg/labels`, `pkg/fields`).

use serde_json::Value;

use crate::kinds::Kind;

/// Which objects of a list a client wants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selector {
    labels: Vec<(String, Test)>,
    fields: Vec<(Field, Test)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Test {
    Exists,
    Absent,
    In(Vec<String>),
    NotIn(Vec<String>),
    Above(i64),
    Below(i64),
}

/// A field that can be selected: its name in selectors, its path in objects, and its text where it is absent.
type Field = (&'static str, &'static str, &'static str);

const fn plain(name: &'static str) -> Field {
    (name, name, "")
}

const NAME: Field = plain("metadata.name");

/// The fields of kinds besides name and namespace (Kubernetes, "Field Selectors").
const FIELDS: &[(&str, Field)] = &[
    ("Pod", plain("spec.nodeName")),
    ("Pod", plain("spec.restartPolicy")),
    ("Pod", plain("spec.schedulerName")),
    ("Pod", ("spec.serviceAccountName", "spec.serviceAccountName", "default")),
    ("Pod", ("spec.hostNetwork", "spec.hostNetwork", "false")),
    ("Pod", plain("status.phase")),
    ("Pod", plain("status.podIP")),
    ("Pod", ("status.podIPs", "status.podIP", "")),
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
    ("Event", ("source", "source.component", "")),
    ("Event", plain("type")),
    ("Secret", plain("type")),
    ("Service", plain("spec.clusterIP")),
    ("Service", plain("spec.type")),
    ("Namespace", plain("status.phase")),
    ("Node", ("spec.unschedulable", "spec.unschedulable", "false")),
    ("ReplicaSet", ("status.replicas", "status.replicas", "0")),
    ("ReplicationController", ("status.replicas", "status.replicas", "0")),
    ("Job", ("status.successful", "status.succeeded", "0")),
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
        Ok(Self {
            labels: terms.filter(|_| !labels.trim().is_empty()).map(label).collect::<Result<_, _>>()?,
            fields: fields.filter(|term| !term.is_empty()).map(|term| field(kind, term)).collect::<Result<_, _>>()?,
        })
    }

    /// Selects only the object of this name.
    pub fn only(&mut self, name: &str) {
        self.fields.insert(0, (NAME, Test::In(vec![name.to_owned()])));
    }

    pub fn matches(&self, object: &Value) -> bool {
        let label = |key: &str| object["metadata"]["labels"].get(key).and_then(Value::as_str);
        let text = |(_, path, default): &Field| match path.split('.').fold(object, |at, key| &at[key]) {
            Value::Null => (*default).to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        self.labels.iter().all(|(key, test)| test.holds(label(key)))
            && self.fields.iter().all(|(field, test)| test.holds(Some(&text(field))))
    }

    /// The only name that can match, if there is one.
    pub fn name(&self) -> Option<&str> {
        self.fields.iter().find_map(|term| match term {
            (NAME, Test::In(names)) => names.first().map(String::as_str),
            _ => None,
        })
    }
}

impl Test {
    fn holds(&self, value: Option<&str>) -> bool {
        let is_in = |values: &[String]| values.iter().any(|wanted| Some(wanted.as_str()) == value);
        let number = || value.and_then(|value| value.parse::<i64>().ok());
        match self {
            Self::Exists => value.is_some(),
            Self::Absent => value.is_none(),
            Self::In(values) => is_in(values),
            Self::NotIn(values) => !is_in(values),
            Self::Above(bound) => number().is_some_and(|number| number > *bound),
            Self::Below(bound) => number().is_some_and(|number| number < *bound),
        }
    }
}

fn label(term: &str) -> Option<(String, Test)> {
    let term = term.trim();
    if let Some(key) = term.strip_prefix('!').map(str::trim) {
        return is_key(key).then(|| (key.to_owned(), Test::Absent));
    }
    let (key, rest) =
        term.split_at(term.find(|c: char| c.is_whitespace() || "=!<>(".contains(c)).unwrap_or(term.len()));
    let rest = rest.trim_start();
    let value = |text: &str| Some(text.trim().to_owned()).filter(|value| value.is_empty() || is_name(value));
    let set =
        |list: &str| list.trim().strip_prefix('(')?.strip_suffix(')')?.split(',').map(value).collect::<Option<_>>();
    let operator = ["==", "!=", "=", ">", "<", "in", "notin", ""].into_iter().find(|word| rest.starts_with(word))?;
    let test = match (operator, &rest[operator.len()..]) {
        ("", "") => Test::Exists,
        ("=" | "==", text) => Test::In(vec![value(text)?]),
        ("!=", text) => Test::NotIn(vec![value(text)?]),
        (">", text) => Test::Above(value(text)?.parse().ok()?),
        ("<", text) => Test::Below(value(text)?.parse().ok()?),
        ("in", list) => Test::In(set(list)?),
        ("notin", list) => Test::NotIn(set(list)?),
        _ => return None,
    };
    is_key(key).then(|| (key.to_owned(), test))
}

fn is_key(key: &str) -> bool {
    match key.split_once('/') {
        Some((prefix, name)) => crate::view::meta::is_subdomain(prefix) && is_name(name),
        None => is_name(key),
    }
}

/// The name in a label's key, or a value that is not empty.
fn is_name(text: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    text.len() <= 63
        && text.starts_with(is_edge)
        && text.ends_with(is_edge)
        && text.chars().all(|c| is_edge(c) || "-_.".contains(c))
}

fn field(kind: Option<&Kind>, term: &str) -> Result<(Field, Test), String> {
    let invalid = || format!("invalid field selector: can't understand {term:?}");
    let (name, written) = term.split_once('=').ok_or_else(invalid)?;
    let (name, is_negated) = name.strip_suffix('!').map_or((name, false), |name| (name, true));
    let mut written = written.strip_prefix('=').filter(|_| !is_negated).unwrap_or(written).chars();
    let mut value = String::new();
    while let Some(c) = written.next() {
        value.push(match c {
            '\\' => written.next().filter(|c| "\\,=".contains(*c)).ok_or_else(invalid)?,
            '=' => return Err(invalid()),
            c => c,
        });
    }
    let of_kind = FIELDS.iter().filter(|(of, _)| kind.is_some_and(|kind| kind.kind == *of)).map(|(_, field)| *field);
    let mut fields = [NAME, plain("metadata.namespace")].into_iter().chain(of_kind);
    let field = fields.find(|field| field.0 == name).ok_or_else(|| format!("field label not supported: {name}"))?;
    Ok((field, if is_negated { Test::NotIn(vec![value]) } else { Test::In(vec![value]) }))
}

/// Whether a `LabelSelector` of an object, or a plain map of labels, selects these labels. An empty one selects nothing
/// here: no workload or Service can have it.
pub fn selects(selector: &Value, labels: &Value) -> bool {
    let plain = if selector["matchLabels"].is_object() || selector["matchExpressions"].is_array() {
        &selector["matchLabels"]
    } else {
        selector
    };
    let pairs = plain.as_object();
    let expressions = selector["matchExpressions"].as_array();
    let is_empty = pairs.is_none_or(serde_json::Map::is_empty) && expressions.is_none_or(Vec::is_empty);
    let expression = |expression: &Value| {
        let value = expression["key"].as_str().and_then(|key| labels.get(key));
        let is_in = expression["values"].as_array().into_iter().flatten().any(|wanted| Some(wanted) == value);
        match expression["operator"].as_str() {
            Some("In") => is_in,
            Some("NotIn") => !is_in,
            Some("Exists") => value.is_some(),
            Some("DoesNotExist") => value.is_none(),
            _ => false,
        }
    };
    !is_empty
        && pairs.into_iter().flatten().all(|(key, value)| labels.get(key) == Some(value))
        && expressions.into_iter().flatten().all(expression)
}

/// Whether a `LabelSelector` of meta/v1 selects an object with these labels. Null selects nothing, and an empty one all.
pub fn matches_label_selector(selector: &Value, labels: &Value) -> bool {
    let holds = |term: &Value| {
        let label = labels.get(term["key"].as_str().unwrap_or_default());
        let is_listed = label.is_some_and(|label| term["values"].as_array().is_some_and(|all| all.contains(label)));
        match term["operator"].as_str() {
            Some("In") => is_listed,
            Some("NotIn") => !is_listed,
            Some("Exists") => label.is_some(),
            Some("DoesNotExist") => label.is_none(),
            _ => false,
        }
    };
    selector.is_object()
        && selector["matchLabels"].as_object().into_iter().flatten().all(|(key, value)| labels[key] == *value)
        && selector["matchExpressions"].as_array().into_iter().flatten().all(holds)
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
}
