//! The leader renews the logins that have a credential helper. Nodes get a new password like any other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_control::ControlPlane;
use skep_control::duties::{AT_ONCE, Duty, Outcome, Runs};
use skep_core::view::View;
use skep_proto::model::Timestamp;
use skep_proto::model::registry_auth::{Login, Logins};

use super::{check, helper, stored};
use crate::documents::change;

/// A helper does not say when its password ends. The shortest common life is an hour, of which a helper's own cache may
/// have used most.
const INTERVAL: Duration = Duration::from_secs(5 * 60);
const AFTER_FAILURE: Duration = Duration::from_secs(30);
/// Failures in a row that are no finding yet. The password outlasts them.
const TOLERATED: u32 = 2;

pub struct LoginRenewals(pub Arc<dyn ControlPlane>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Renewal {
    stack: String,
    registry: String,
    helper: String,
}

impl Renewal {
    fn of(login: &Login) -> Self {
        Self { stack: login.stack.clone(), registry: login.registry.clone(), helper: login.helper.clone() }
    }

    /// Changes nothing if the user has replaced or removed the login during the renewal.
    fn replace(&self, mut all: Logins, next: impl Fn(&Login) -> Login) -> Logins {
        for login in all.logins.iter_mut().filter(|login| Self::of(login) == *self) {
            *login = next(login);
        }
        all
    }
}

#[async_trait]
impl Duty for LoginRenewals {
    type Job = Renewal;
    type Note = ();
    const NAME: &'static str = "logins";

    fn jobs(&self, state: &Arc<View>) -> BTreeSet<Renewal> {
        stored(state).logins.iter().filter(|login| !login.helper.is_empty()).map(Renewal::of).collect()
    }

    fn due_at(&self, _: &Arc<View>, _: &Renewal, runs: Runs<()>) -> Option<Timestamp> {
        Some(next_run(runs))
    }

    async fn run(self: Arc<Self>, job: Renewal, runs: Runs<()>) -> Outcome<()> {
        let all = stored(&self.0.state()).logins;
        let Some(login) = all.iter().find(|login| Renewal::of(login) == job) else { return Outcome::Done(()) };
        let renewed = helper::renewed(login).await.map_err(|error| error.to_string());
        let renewed = renewed.and_then(|login| check(&login).map(|()| login).map_err(|error| error.to_string()));
        if let Err(error) = &renewed {
            tracing::warn!(registry = job.registry, stack = job.stack, error, "cannot renew a login");
            if runs.failures < TOLERATED {
                return Outcome::Failed;
            }
        }
        let next = |present: &Login| renewed.clone().unwrap_or_else(|failure| Login { failure, ..present.clone() });
        let replace = |all: Option<Logins>| Ok(job.replace(all.unwrap_or_default(), next));
        match change(&*self.0, ("", Logins::NAME), replace).await {
            Ok(_) if renewed.is_ok() => Outcome::Done(()),
            Ok(_) => Outcome::Failed,
            Err(error) => {
                tracing::warn!(registry = job.registry, stack = job.stack, %error, "cannot store a renewed login");
                Outcome::Failed
            }
        }
    }
}

/// A new leader renews at once: it does not know how old the password is.
fn next_run(runs: Runs<()>) -> Timestamp {
    match runs.failed_at {
        Some(at) => at.after(AFTER_FAILURE),
        None => runs.done.map_or(AT_ONCE, |done| done.at.after(INTERVAL)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_renewed_at_once_then_every_five_minutes_and_sooner_after_a_failure() {
        let done = Runs::default().with(Outcome::Done(()), Timestamp(1000));
        let failed = done.with(Outcome::Failed, Timestamp(301_000));
        assert_eq!([Runs::default(), done, failed].map(next_run), [AT_ONCE, Timestamp(301_000), Timestamp(331_000)]);
    }

    #[test]
    fn a_renewal_leaves_other_logins_and_a_newer_fixed_password_alone() {
        let login =
            |stack: &str, helper: &str| Login { stack: stack.into(), helper: helper.into(), ..Login::default() };
        let users = |logins: Vec<Login>| {
            let renew = |present: &Login| Login { user: "new".into(), ..present.clone() };
            let after = Renewal::of(&login("shop", "ecr")).replace(Logins { logins }, renew);
            after.logins.into_iter().map(|login| login.user).collect::<Vec<_>>()
        };
        assert_eq!(users(vec![login("", "ecr"), login("shop", "ecr")]), ["", "new"]);
        assert_eq!(users(vec![login("shop", "")]), [""]);
    }
}
