//! The logins to registries that the cluster stores, for itself or for one stack.

mod helper;
mod renewal;

use skep_control::ControlPlane;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::registry_auth::{Login, Logins, canonical};
use skep_proto::reference::server_host;

pub use self::renewal::LoginRenewals;
use crate::documents::change;
use crate::{Backend, BackendError};

/// Keeps their document small.
const MAX_LOGINS: usize = 500;
/// Bytes of a login. A service account's key of Google has about 2,400, and a token of Amazon's up to 3,000.
const MAX_BYTES: usize = 16 << 10;
/// Managers of an earlier cluster version would drop the helper of a login.
const HELPERS_SINCE: u32 = 18;

pub fn stored(state: &View) -> Logins {
    Logins::of(state.document(&Logins::path()).as_deref())
}

/// Adds a login, or replaces that of the same stack and registry. One with a helper gets its first password here.
///
/// # Errors
/// For a login without user or password, over a limit, and when the helper fails or the registry refuses its password.
pub async fn put(backend: &Backend, login: Login) -> Result<(), BackendError> {
    let control = backend.control()?;
    let mut login = Login { registry: canonical(server_host(&login.registry)), failure: String::new(), ..login };
    if !login.helper.is_empty() {
        if control.state().cluster_version().is_some_and(|version| version < HELPERS_SINCE) {
            let text = "a credential helper needs release 0.7.0 on all managers: finish the upgrade first";
            return Err(ControlError::FailedPrecondition(text.into()).into());
        }
        login = helper::renewed(&login).await.map_err(|error| ControlError::InvalidArgument(error.to_string()))?;
        if login.user != Login::TOKEN_USER {
            backend.engine.login(&login.registry, &login.user, &login.password.0, "").await?;
        }
    }
    check(&login)?;
    let add = |stored: Option<Logins>| {
        let mut all = stored.unwrap_or_default();
        all.logins.retain(|known| (&known.stack, &known.registry) != (&login.stack, &login.registry));
        all.logins.push(login.clone());
        if all.logins.len() > MAX_LOGINS {
            let text = format!("the cluster has {MAX_LOGINS} logins already: remove one with `skep registry logout`");
            return Err(ControlError::InvalidArgument(text));
        }
        Ok(all)
    };
    change(&*control, ("", Logins::NAME), add).await?;
    Ok(())
}

fn check(login: &Login) -> Result<(), ControlError> {
    let parts = [&login.registry, &login.user, &login.password.0];
    if parts.iter().any(|part| part.is_empty()) || parts.iter().map(|part| part.len()).sum::<usize>() > MAX_BYTES {
        let text = format!("a login needs a registry, a user and a password, of at most {MAX_BYTES} bytes together");
        return Err(ControlError::InvalidArgument(text));
    }
    Ok(())
}

/// # Errors
/// When there is no such login.
pub async fn remove(control: &dyn ControlPlane, stack: &str, registry: &str) -> Result<(), ControlError> {
    let registry = canonical(server_host(registry));
    let remove = |stored: Option<Logins>| {
        let mut all = stored.unwrap_or_default();
        let found = all.logins.iter().position(|known| known.stack == stack && known.registry == registry);
        all.logins.remove(found.ok_or_else(|| ControlError::NotFound { kind: "login", reference: registry.clone() })?);
        Ok(all)
    };
    change(control, ("", Logins::NAME), remove).await.map(drop)
}
