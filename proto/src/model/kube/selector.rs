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
        self.requirements.iter().all(|requirement| requirement.holds(labels.get(&requirement.key)))
    }
}

impl Requirement {
    fn holds(&self, label: Option<&String>) -> bool {
        let numbers = || Some((label?.parse::<i64>().ok()?, self.values.first()?.parse::<i64>().ok()?));
        match self.operator {
            Operator::In => label.is_some_and(|value| self.values.contains(value)),
            Operator::NotIn => label.is_none_or(|value| !self.values.contains(value)),
            Operator::Exists => label.is_some(),
            Operator::Absent => label.is_none(),
            Operator::Greater => numbers().is_some_and(|(own, limit)| own > limit),
            Operator::Less => numbers().is_some_and(|(own, limit)| own < limit),
        }
    }
}
