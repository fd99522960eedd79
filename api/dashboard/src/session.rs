//! Who looks: links to sign in, and the sessions that they begin.
//!
//! A link works once, at the manager that made it. It becomes a cookie that is signed with a key from the store, so every
//! manager accepts it, and none remembers sessions.

use std::collections::HashMap;
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use sha2::Sha256;
use skep_control::ControlPlane;
use skep_core::stacks::Draft;
use skep_core::view::View;
pub use skep_docker_json::types::extensions::Grant;
use skep_proto::ControlError;
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::SessionKey;
use skep_proto::model::repository::Confidential;
use skep_proto::model::role::Role;
use skep_proto::model::{DocumentId, Timestamp, Version};
use skep_stack::StackLimit;

/// Name of the document with the key.
const KEY_NAME: &str = "sessions";
/// How long a link can be used.
const LINK: Duration = Duration::from_secs(600);
/// Links that nobody has used yet.
const MAX_LINKS: usize = 1000;

/// Somebody who is signed in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    pub name: String,
    pub role: Role,
    pub expires: Timestamp,
    /// For a developer, the id of the token `name`. The session ends with that token.
    pub token: Option<DocumentId>,
    /// The stacks of that token. It is no part of the cookie: the guard reads it for each request.
    pub limit: Option<StackLimit>,
}

/// The key that signs sessions; made when it is needed first.
///
/// # Errors
/// Those of [`ControlPlane::put_document`].
pub async fn key(control: &dyn ControlPlane) -> Result<Vec<u8>, ControlError> {
    if let Some(key) = read_key(&control.state()) {
        return Ok(key);
    }
    let key: [u8; 32] = rand::rng().random();
    let document = Draft::create("", KEY_NAME, &SessionKey { key: Confidential(hex::encode(key)) })
        .into_document(&mut rand::rng());
    match control.put_document(document).await {
        // Another manager was faster.
        Ok(_) | Err(ControlError::NameConflict(_)) => {}
        Err(error) => return Err(error),
    }
    let state = control.current_state().await?;
    state.document(&key_path()).map_or(Ok(()), |document| document.check())?;
    read_key(&state).ok_or_else(|| ControlError::FailedPrecondition("the key of sessions was just removed".into()))
}

pub fn key_path() -> String {
    Kind::SessionKey.path("", KEY_NAME)
}

/// `None` also for a key that cannot be read, so that no session is valid.
pub fn read_key(state: &View) -> Option<Vec<u8>> {
    let document = state.document(&key_path())?;
    let key: SessionKey = document.read().ok()?;
    Some(key.key.0.into_bytes()).filter(|key| !key.is_empty())
}

/// Ends all sessions and unused links, on all managers.
///
/// # Errors
/// Those of [`ControlPlane::remove_document`].
pub async fn end_all(control: &dyn ControlPlane) -> Result<(), ControlError> {
    let found = control.current_state().await?.document(&key_path());
    match found {
        Some(document) => control.remove_document(document.id, Version(0)).await,
        None => Ok(()),
    }
}

fn signature(key: &[u8], text: &str) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(text.as_bytes());
    mac
}

/// What must come with a cookie. The browser keeps it for the dashboard's origin alone (`ui/session.js`), whereas it
/// sends the cookie to all ports of the host (RFC 6265 section 8.5).
pub fn proof(cookie: &str, key: &[u8]) -> String {
    hex::encode(signature(key, &format!("proof.{cookie}")).finalize().into_bytes())
}

pub fn is_proof(given: &str, cookie: &str, key: &[u8]) -> bool {
    hex::decode(given).is_ok_and(|given| signature(key, &format!("proof.{cookie}")).verify_slice(&given).is_ok())
}

impl Session {
    /// Whether it may apply files, roll stacks back, set variables and open terminals, within its limit.
    pub fn may_deploy(&self) -> bool {
        self.role == Role::Admin || self.limit.is_some()
    }

    /// The value of the cookie.
    pub fn sign(&self, key: &[u8]) -> String {
        let fields = format!("{}.{}.{}", self.role, self.expires.0, hex::encode(self.name.as_bytes()));
        // A manager that knows no developers refuses version 2.
        let text = match self.token {
            Some(token) => format!("2.{fields}.{token}"),
            None => format!("1.{fields}"),
        };
        let signature = hex::encode(signature(key, &text).finalize().into_bytes());
        format!("{text}.{signature}")
    }

    /// Reads a cookie. `None` when it is not ours, or too old.
    pub fn verify(cookie: &str, key: &[u8], now: Timestamp) -> Option<Self> {
        let (text, given) = cookie.rsplit_once('.')?;
        // Compares in constant time.
        signature(key, text).verify_slice(&hex::decode(given).ok()?).ok()?;
        let mut parts = text.split('.');
        let version = parts.next()?;
        let role = parts.next()?;
        let expires = parts.next()?;
        let name = parts.next()?;
        let expires = Timestamp(expires.parse().ok()?);
        let token = match version {
            "1" => None,
            "2" => Some(parts.next()?.parse().ok()?),
            _ => return None,
        };
        let name = String::from_utf8(hex::decode(name).ok()?).ok()?;
        (now < expires).then_some(Self { name, role: role.parse().ok()?, expires, token, limit: None })
    }
}

/// Links that were made here and not used yet, by their secret. It has 192 bits, so wrong ones need no limit.
#[derive(Default)]
pub struct Links(Mutex<HashMap<String, Link>>);

struct Link {
    grant: Grant,
    token: Option<DocumentId>,
    expires: Timestamp,
    /// The key of sessions when the link was made. The link ends with it.
    key: Vec<u8>,
}

impl Links {
    fn unused(&self) -> MutexGuard<'_, HashMap<String, Link>> {
        // Changed by single inserts and removals.
        self.0.lock()
    }

    /// The secret part of a new link.
    pub fn make(&self, grant: Grant, token: Option<DocumentId>, key: &[u8], now: Timestamp) -> String {
        let secret = hex::encode(rand::rng().random::<[u8; 24]>());
        let mut unused = self.unused();
        unused.retain(|_, link| now < link.expires);
        if unused.len() < MAX_LINKS {
            unused.insert(secret.clone(), Link { grant, token, expires: now.after(LINK), key: key.to_vec() });
        }
        secret
    }

    /// Uses a link up.
    pub fn open(&self, secret: &str, key: &[u8], now: Timestamp) -> Option<Session> {
        let link = self.unused().remove(secret).filter(|link| now < link.expires && link.key == key)?;
        let Grant { name, role, valid } = link.grant;
        Some(Session { name, role, expires: now.after(Duration::from_secs(valid)), token: link.token, limit: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    #[test]
    fn a_cookie_is_read_with_the_key_that_signed_it_until_it_expires() {
        let session = Session {
            name: "älice.x".into(),
            role: Role::Operator,
            expires: NOW.after(LINK),
            token: Some(DocumentId(7)),
            limit: None,
        };
        let cookie = session.sign(b"key");
        assert_eq!(Session::verify(&cookie, b"key", NOW), Some(session.clone()));
        assert_eq!(Session::verify(&cookie, b"other", NOW), None);
        assert_eq!(Session::verify(&cookie, b"key", session.expires), None);
        assert_eq!(Session::verify(&cookie.replace("operator", "admin"), b"key", NOW), None);
        for wrong in ["", ".", "1.admin.9.61.00", "1.admin.9.61.zz"] {
            assert_eq!(Session::verify(wrong, b"key", Timestamp(0)), None, "{wrong}");
        }
    }

    #[test]
    fn a_link_works_once_and_for_ten_minutes() {
        let links = Links::default();
        let grant = Grant { name: "alice".into(), role: Role::Viewer, valid: 60 };
        let secret = links.make(grant.clone(), None, b"key", NOW);
        let session = links.open(&secret, b"key", NOW).unwrap();
        assert_eq!((session.role, session.expires), (Role::Viewer, Timestamp(NOW.0 + 60_000)));
        assert_eq!(links.open(&secret, b"key", NOW), None);
        let late = links.make(grant, None, b"key", NOW);
        assert_eq!(links.open(&late, b"key", NOW.after(LINK)), None);
    }

    #[test]
    fn wrong_links_do_not_lock_a_right_one_out_and_a_link_ends_with_the_sessions() {
        let links = Links::default();
        let make = || links.make(Grant { name: "a".into(), role: Role::Viewer, valid: 60 }, None, b"key", NOW);
        let right = make();
        let ended = make();
        (0..100).for_each(|_| assert_eq!(links.open("wrong", b"key", NOW), None));
        assert!(links.open(&right, b"key", NOW).is_some());
        assert_eq!(links.open(&ended, b"the next key", NOW), None);
    }
}
