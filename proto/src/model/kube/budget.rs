//! PodDisruptionBudgets (policy/v1): how many of the pods that one selects must stay healthy.

use serde::{Deserialize, Serialize};

use super::selector::Selector;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Budget {
    pub name: String,
    pub pods: Selector,
    pub min_available: Option<Amount>,
    pub max_unavailable: Option<Amount>,
    /// A pod that is not ready may go even while too few are healthy.
    pub frees_unhealthy: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amount {
    Pods(u64),
    /// Of the expected pods.
    Percent(u8),
}

impl Amount {
    pub fn rounded_up(self, expected: u64) -> u64 {
        self.hundredths(expected).div_ceil(100)
    }

    pub fn rounded_down(self, expected: u64) -> u64 {
        self.hundredths(expected) / 100
    }

    fn hundredths(self, expected: u64) -> u64 {
        match self {
            Self::Pods(count) => count.saturating_mul(100),
            Self::Percent(share) => expected.saturating_mul(share.into()),
        }
    }
}

impl Budget {
    /// The number of healthy pods that must stay, if the workloads want `expected`.
    pub fn desired(&self, expected: u64) -> u64 {
        let number = |amount: Amount| amount.rounded_up(expected);
        let by_missing = self.max_unavailable.map(|missing| expected.saturating_sub(number(missing)));
        self.min_available.map(number).or(by_missing).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of "Specifying a Disruption Budget for your Application".
    #[test]
    fn shares_are_rounded_up() {
        let half = Budget { min_available: Some(Amount::Percent(50)), ..Budget::default() };
        let third = Budget { max_unavailable: Some(Amount::Percent(30)), ..Budget::default() };
        assert_eq!((half.desired(7), third.desired(1)), (4, 0));
    }
}
