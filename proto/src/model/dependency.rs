//! Dependencies of a service: conditions on other services that delay the creation of its tasks.
//!
//! They are stored in the service's label [`DEPENDS_ON_LABEL`], so that every client can set and show them, as a list of
//! `SERVICE:CONDITION` separated by commas. SERVICE is a name in the cluster. A `?` after the condition means that a
//! missing service is ignored.

use super::Labels;
use crate::labels::DEPENDS_ON_LABEL;

/// Limit on the dependencies of a service.
pub const MAX_DEPENDENCIES: usize = 256;

/// A condition on another service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dependency {
    /// Name in the cluster.
    pub service: String,
    pub condition: Condition,
    /// Whether a missing service delays the tasks, too.
    pub is_required: bool,
}

/// A condition on a service (Compose Specification, `depends_on.condition`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// All desired tasks are running, or have been once.
    Started,
    /// Like `Started`. The other service's tasks must have a health check, and count as running only when healthy.
    Healthy,
    /// The service is a job that has completed.
    CompletedSuccessfully,
}

impl Condition {
    pub const ALL: [Self; 3] = [Self::Started, Self::Healthy, Self::CompletedSuccessfully];

    /// The name in Compose files.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Started => "service_started",
            Self::Healthy => "service_healthy",
            Self::CompletedSuccessfully => "service_completed_successfully",
        }
    }

    /// The condition with this name.
    pub fn named(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|c| c.as_str() == word)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DependencyError {
    #[error(
        "the label {DEPENDS_ON_LABEL} has items SERVICE:CONDITION with a condition of {}, not {:?}",
        Condition::ALL.map(Condition::as_str).join(", "), .0
    )]
    InvalidItem(String),
    #[error("the label {DEPENDS_ON_LABEL} has {0} items, but the limit is {MAX_DEPENDENCIES}")]
    TooMany(usize),
}

/// Formats the value of the label.
pub(super) fn write(dependencies: &[Dependency]) -> String {
    dependencies.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// An item of the label.
impl std::fmt::Display for Dependency {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}{}", self.service, self.condition.as_str(), if self.is_required { "" } else { "?" })
    }
}

/// Parses the labels of a task or an export. A spec has [`dependencies`](super::ServiceSpec::dependencies).
///
/// # Errors
/// The invalid item and the expected format.
pub fn read(labels: &Labels) -> Result<Vec<Dependency>, DependencyError> {
    let Some(value) = labels.get(DEPENDS_ON_LABEL).filter(|value| !value.trim().is_empty()) else {
        return Ok(Vec::new());
    };
    let mut dependencies = Vec::new();
    for item in value.split(',').map(str::trim) {
        let (required, is_required) = item.strip_suffix('?').map_or((item, true), |rest| (rest, false));
        let parts = required.rsplit_once(':').and_then(|(name, word)| Some((name, Condition::named(word)?)));
        let Some((service, condition)) = parts.filter(|(name, _)| !name.is_empty()) else {
            return Err(DependencyError::InvalidItem(item.to_owned()));
        };
        dependencies.push(Dependency { service: service.to_owned(), condition, is_required });
    }
    if dependencies.len() > MAX_DEPENDENCIES {
        return Err(DependencyError::TooMany(dependencies.len()));
    }
    Ok(dependencies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_dependencies_can_be_read() {
        let all = [
            Dependency { service: "demo_db".into(), condition: Condition::Healthy, is_required: true },
            Dependency { service: "demo_mail".into(), condition: Condition::Started, is_required: false },
        ];
        let value = write(&all);
        assert_eq!(value, "demo_db:service_healthy,demo_mail:service_started?");
        assert_eq!(read(&Labels::from([(DEPENDS_ON_LABEL.to_owned(), value)])), Ok(all.to_vec()));
        assert_eq!(read(&Labels::new()), Ok(Vec::new()));
        for wrong in ["x", "x:y", ":service_started", "a:service_started,,"] {
            assert!(read(&Labels::from([(DEPENDS_ON_LABEL.to_owned(), wrong.to_owned())])).is_err(), "{wrong}");
        }
    }
}
