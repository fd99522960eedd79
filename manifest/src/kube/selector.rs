//! Label selectors.

pub use skep_proto::model::kube::selector::Selector;
use skep_proto::model::kube::selector::{Operator, Requirement};

use crate::decode::{entries, items, text, text_map, texts, unknown_key};
use crate::problem::Problems;
use crate::yaml::Node;

pub fn read(node: &Node, problems: &mut Problems) -> Selector {
    let mut terms = Vec::new();
    for field in entries(node, "a selector", problems) {
        match field.key.as_str() {
            "matchLabels" => {
                terms.extend(Selector::of_labels(text_map(&field.value, "matchLabels", problems)).requirements)
            }
            "matchExpressions" => {
                let list = items(&field.value, "matchExpressions", problems);
                terms.extend(list.iter().filter_map(|item| expression(item, problems)));
            }
            _ => unknown_key(field, "a selector", &["matchLabels", "matchExpressions"], problems),
        }
    }
    Selector { requirements: terms }
}

pub fn expression(node: &Node, problems: &mut Problems) -> Option<Requirement> {
    let mut key = String::new();
    let mut operator = String::new();
    let mut values = Vec::new();
    for field in entries(node, "an expression", problems) {
        match field.key.as_str() {
            "key" => key = text(&field.value, "key", problems),
            "operator" => operator = text(&field.value, "operator", problems),
            "values" => values = texts(&field.value, "values", problems),
            _ => unknown_key(field, "an expression", &["key", "operator", "values"], problems),
        }
    }
    let is_number = matches!(values.as_slice(), [value] if value.parse::<i64>().is_ok());
    let has_values = |operator: &Operator| match operator {
        Operator::In | Operator::NotIn => !values.is_empty(),
        Operator::Exists | Operator::Absent => true,
        Operator::Greater | Operator::Less => is_number,
    };
    let Some(operator) = Operator::named(&operator).filter(has_values) else {
        let text = format!("an operator is In or NotIn with values, Exists or DoesNotExist, not {operator:?}");
        problems.add(node.location, text);
        return None;
    };
    Some(Requirement { key, operator, values })
}
