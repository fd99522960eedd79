//! Label selectors (apimachinery `meta/v1`, `LabelSelector`; core/v1, `NodeSelectorTerm`).

use serde::{Deserialize, Serialize};

use crate::model::Labels;

/// Selects what meets all requirements. Without any it selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Selector {
    pub requirements: Vec<Requirement>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
    pub values: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operator {
    In,
    /// Also holds without the label.
    NotIn,
    Exists,
    Absent,
    /// The label is an integer above the only value.
    Greater,
    Less,
}

impl Selector {
    /// Requires labels with these values.
    pub fn of_labels(labels: Labels) -> Self {
        let equal = |(key, value)| Requirement { key, operator: Operator::In, values: vec![value] };
        Self { requirements: labels.into_iter().map(equal).collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.requirements.is_empty()
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        self.matches_with(|key| labels.get(key).map(String::as_str))
    }

    /// The same for labels in another form. `label` returns the value of a key.
    pub fn matches_with<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.requirements.iter().all(|requirement| requirement.holds(label(&requirement.key)))
    }
}

impl Operator {
    /// By its name in manifests. `Gt` and `Lt` are only for nodes.
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "In" => Self::In,
            "NotIn" => Self::NotIn,
            "Exists" => Self::Exists,
            "DoesNotExist" => Self::Absent,
            "Gt" => Self::Greater,
            "Lt" => Self::Less,
            _ => return None,
        })
    }
}

impl Requirement {
    /// Whether it holds for this value of its key.
    pub fn holds(&self, label: Option<&str>) -> bool {
        let is_listed = || label.is_some_and(|value| self.values.iter().any(|listed| listed == value));
        let numbers = || Some((label?.parse::<i64>().ok()?, self.values.first()?.parse::<i64>().ok()?));
        match self.operator {
            Operator::In => is_listed(),
            Operator::NotIn => !is_listed(),
            Operator::Exists => label.is_some(),
            Operator::Absent => label.is_none(),
            Operator::Greater => numbers().is_some_and(|(own, limit)| own > limit),
            Operator::Less => numbers().is_some_and(|(own, limit)| own < limit),
        }
    }
}
