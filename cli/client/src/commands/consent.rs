//! The questions of a release, which `--yes` answers.

use crate::terminal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    /// The user has given `--yes`.
    Given,
    Asked,
    /// Nobody is there to answer.
    Missing,
}

impl Consent {
    pub fn of(yes: bool, may_ask: bool) -> Self {
        if yes {
            Self::Given
        } else if may_ask && terminal::can_ask() {
            Self::Asked
        } else {
            Self::Missing
        }
    }

    /// With `--yes`, the warning is printed, so that a script's log shows what was accepted.
    pub fn agrees(self, warning: &str) -> anyhow::Result<bool> {
        match self {
            Self::Given => {
                eprintln!("{warning}\nContinuing, because of --yes.");
                Ok(true)
            }
            Self::Asked => super::confirm(warning),
            Self::Missing => Ok(false),
        }
    }
}
