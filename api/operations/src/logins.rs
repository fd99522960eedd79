//! The logins to registries that the cluster stores, for itself or for one stack.

use skep_control::ControlPlane;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::registry_auth::{Login, Logins, canonical};
use skep_proto::reference::server_host;

use crate::documents::change;

/// Keeps their document small.
const MAX_LOGINS: usize = 500;
/// Bytes of a login. A service account's key of Google has about 2,400, and a token of Amazon's up to 3,000.
const MAX_BYTES: usize = 16 << 10;

pub fn stored(state: &View) -> Logins {
    Logins::of(state.document(&Logins::path()).as_deref())
}

/// Adds a login, or replaces that of the same stack and registry.
///
/// # Errors
/// For a login without user or password, and over a limit.
pub async fn put(control: &dyn ControlPlane, login: Login) -> Result<(), ControlError> {
    let login = Login { registry: canonical(server_host(&login.registry)), ..login };
    let parts = [&login.registry, &login.user, &login.password.0];
    if parts.iter().any(|part| part.is_empty()) || parts.iter().map(|part| part.len()).sum::<usize>() > MAX_BYTES {
        let text = format!("a login needs a registry, a user and a password, of at most {MAX_BYTES} bytes together");
        return Err(ControlError::InvalidArgument(text));
    }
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
    change(control, ("", Logins::NAME), add).await.map(drop)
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
