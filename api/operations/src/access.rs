//! Tokens, each of which grants a role.
//!
//! A token is shown once. The store has a document with its hash, so that a copy of the store opens nothing.

mod credential;

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::TokenRecord;
use skep_proto::model::role::Role;
use skep_proto::model::{Document, Timestamp, Version};

pub use credential::Credential;
use skep_control::ControlPlane;
use skep_core::stacks::Draft;
use skep_core::view::View;
use skep_proto::ControlError;

/// Begins every token, so that scanners for secrets can find it.
const PREFIX: &str = "skt_";
/// Makes the hash match no token for a release that would ignore the limit.
const LIMITED: &str = "limited:";
const DEVELOPER: &str = "developer:";
/// Managers listen here while the cluster has a developer.
pub const DEVELOPER_PORT: u16 = 7443;
/// Longest name of a token.
const NAME: usize = 63;
/// How long a manager judges credentials by its own state without having confirmed it with the leader.
const LEASE: Duration = Duration::from_secs(10);

/// A token without its secret part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Token {
    pub name: String,
    pub role: Role,
    pub created: Timestamp,
    pub expires: Option<Timestamp>,
    /// If there are any, it deploys these, and its role does not count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stacks: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_developer: bool,
}

/// What a new token allows.
pub enum Permission {
    Role(Role),
    /// It deploys these stacks.
    Stacks(Vec<String>),
    /// A person works on the stacks that match these patterns.
    Developer(Vec<String>),
}

impl Token {
    fn of(document: &Document, stored: TokenRecord) -> Self {
        let TokenRecord { role, expires, stacks, is_developer, hash: _ } = stored;
        Self {
            name: document.name().to_owned(),
            role,
            created: document.meta.created_at,
            expires,
            stacks,
            is_developer,
        }
    }

    /// The path of the document that it is valid with.
    pub fn path(&self) -> String {
        Kind::Token.path("", &self.name)
    }
}

/// Creates a token, and returns its text, which cannot be read again. Those that have expired are removed.
///
/// # Errors
/// For a name that is taken or invalid, and those of [`skep_control::Documents::put_document`].
pub async fn create_token(
    control: &dyn ControlPlane,
    name: &str,
    permission: Permission,
    expires: Option<Timestamp>,
) -> Result<String, ControlError> {
    let is_fine = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.is_empty() || name.len() > NAME || !name.chars().all(is_fine) {
        let text = format!("{name:?} cannot be the name of a token: use a-z, 0-9 and -, at most {NAME} characters");
        return Err(ControlError::InvalidArgument(text));
    }
    let state = control.current_state().await?;
    // A token expires by the time of day.
    let is_past = |at: Timestamp| at.after(state.ahead()) <= state.now();
    for expired in tokens(&state).iter().filter(|token| token.expires.is_some_and(is_past)) {
        match remove_token(control, &expired.name).await {
            Ok(()) | Err(ControlError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let secret: [u8; 32] = rand::rng().random();
    let token = format!("{PREFIX}{name}_{}", hex::encode(secret));
    let (role, stacks, is_developer) = match permission {
        Permission::Role(role) => (role, Vec::new(), false),
        Permission::Stacks(stacks) => (Role::Viewer, stacks, false),
        Permission::Developer(patterns) => (Role::Viewer, patterns, true),
    };
    let stored = TokenRecord { hash: hash(&token, &stacks, is_developer), role, expires, stacks, is_developer };
    let document = Draft::create("", name, &stored).into_document(&mut rand::rng());
    control.put_document(document).await.map_err(|error| match error {
        ControlError::NameConflict(_) => ControlError::NameConflict(format!("a token {name} exists already")),
        other => other,
    })?;
    Ok(token)
}

/// The tokens, by name. One that cannot be read opens nothing, and is a finding.
pub fn tokens(state: &View) -> Vec<Token> {
    let read = |document: &Arc<Document>| Some(Token::of(document, document.read().ok()?));
    state.documents(&Kind::Token.prefix()).iter().filter_map(read).collect()
}

/// # Errors
/// When there is no such token, and those of [`skep_control::Documents::remove_document`].
pub async fn remove_token(control: &dyn ControlPlane, name: &str) -> Result<(), ControlError> {
    let found = control.current_state().await?.document(&Kind::Token.path("", name));
    let found = found.ok_or_else(|| ControlError::NotFound { kind: "token", reference: name.to_owned() })?;
    control.remove_document(found.id, Version(0)).await
}

/// The state by which credentials are judged. A manager that is cut off would not know that one was revoked.
///
/// # Errors
/// When the manager has had no contact with a leader for too long.
pub async fn confirmed_state(control: &dyn ControlPlane) -> Result<Arc<View>, ControlError> {
    control.recent_state(LEASE).await
}

/// Whether a text has the form of a token.
pub fn is_token(text: &str) -> bool {
    text.strip_prefix(PREFIX).is_some_and(|rest| rest.contains('_'))
}

/// The token with this text, if it is valid at `now` and not limited to stacks.
pub fn find_token(state: &View, text: &str, now: Timestamp) -> Option<Token> {
    find_any_token(state, text, now).filter(|token| token.stacks.is_empty())
}

/// For callers that enforce [`Token::stacks`].
pub fn find_any_token(state: &View, text: &str, now: Timestamp) -> Option<Token> {
    let (name, _) = text.strip_prefix(PREFIX)?.split_once('_')?;
    let document = state.document(&Kind::Token.path("", name))?;
    let stored: TokenRecord = document.read().ok()?;
    // Comparing hashes needs no constant time: timing reveals nothing about the token.
    let is_valid = stored.hash == hash(text, &stored.stacks, stored.is_developer)
        && stored.expires.is_none_or(|expires| now < expires);
    is_valid.then(|| Token::of(&document, stored))
}

fn hash(text: &str, stacks: &[String], is_developer: bool) -> String {
    let prefix = match stacks {
        [] => "",
        _ if is_developer => DEVELOPER,
        _ => LIMITED,
    };
    format!("{prefix}{}", hex::encode(Sha256::digest(text)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use skep_core::world::sample::Sample;

    #[test]
    fn a_token_is_valid_until_it_expires_and_only_as_a_whole() {
        let mut world = Sample::new(&["m1"]);
        let text = "skt_ci_abc";
        let stored = TokenRecord {
            hash: hash(text, &[], false),
            is_developer: false,
            role: Role::Viewer,
            expires: Some(Timestamp(100)),
            stacks: Vec::new(),
        };
        world.documents.push(Arc::new(Draft::create("", "ci", &stored).into_document(&mut rand::rng())));
        let role = |text: &str, now| find_token(&world.state(), text, Timestamp(now)).map(|token| token.role);
        assert_eq!(role(text, 99), Some(Role::Viewer));
        assert_eq!(role(text, 100), None);
        for wrong in ["skt_ci_abd", "skt_ci_", "skt_other_abc", "ci_abc", "", "skt_"] {
            assert_eq!(role(wrong, 0), None, "{wrong}");
        }
        assert_eq!(tokens(&world.state()).iter().map(|token| token.name.as_str()).collect::<Vec<_>>(), ["ci"]);
    }

    #[test]
    fn a_token_of_a_later_version_opens_nothing() {
        let mut world = Sample::new(&["m1"]);
        let content = format!(r#"{{"format":2,"hash":"{}","role":"admin"}}"#, hash("skt_ci_abc", &[], false));
        let content = skep_proto::model::secret::SecretData(content.into());
        world
            .documents
            .push(Arc::new(Draft::new(None, Kind::Token.path("", "ci"), content).into_document(&mut rand::rng())));
        assert_eq!(find_any_token(&world.state(), "skt_ci_abc", Timestamp(0)), None);
    }
}
