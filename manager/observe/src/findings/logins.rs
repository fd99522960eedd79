//! Logins to registries that their credential helpers no longer renew.

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::registry_auth::{Login, Logins};

use crate::overview::{Audience, Overview};

/// A login whose renewal fails, without its password.
#[derive(Debug, Clone)]
pub struct StaleLogin {
    stack: String,
    registry: String,
    helper: String,
    /// Empty for viewers.
    failure: String,
}

pub fn stale(all: Logins, audience: Audience) -> Vec<StaleLogin> {
    let shown = |Login { stack, registry, helper, failure, .. }| {
        let failure = if audience == Audience::Admins { failure } else { String::new() };
        StaleLogin { stack, registry, helper, failure }
    };
    all.logins.into_iter().filter(|login| !login.failure.is_empty()).map(shown).collect()
}

pub fn find(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.stale_logins.iter().map(|StaleLogin { stack, registry, helper, failure }| {
        let whose = if stack.is_empty() { "the cluster".to_owned() } else { format!("the stack {stack}") };
        let effect = "When its password expires, nodes cannot pull from that registry.";
        let advice = format!("Make docker-credential-{helper} work for the daemon of every manager");
        Finding {
            outcome: Outcome::Failed,
            topic: format!("login-{stack}-{registry}"),
            problem: format!("The login of {whose} to {registry} is not renewed"),
            cause: if failure.is_empty() { effect.to_owned() } else { format!("{failure}. {effect}") },
            advice: vec![Advice::text(&advice)],
            ..Finding::new(Code::LoginNotRenewed, Object::Cluster)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_admins_read_why_a_helper_fails() {
        let working = Login { registry: "r.test".into(), helper: "ecr-login".into(), ..Login::default() };
        let failing = Login { stack: "shop".into(), failure: "no role".into(), ..working.clone() };
        let mut overview = Overview::default();
        for (audience, is_told) in [(Audience::Admins, true), (Audience::Viewers, false)] {
            overview.stale_logins = stale(Logins { logins: vec![working.clone(), failing.clone()] }, audience);
            let found: Vec<_> = find(&overview).collect();
            let [finding] = &found[..] else { panic!("{found:?}") };
            assert_eq!(finding.problem, "The login of the stack shop to r.test is not renewed");
            assert_eq!(finding.cause.contains("no role"), is_told);
        }
    }
}
