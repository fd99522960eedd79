//! Checks that a request of a webhook comes from somebody who has the stack's secret. Its content is never read: it only
//! makes the leader look at the repository, so a replay does no harm.

use ring::hmac;
use skep_backend::state::ClusterState;
use skep_proto::model::follow::Follow;

/// GitHub sends no larger request.
pub const MAX_BYTES: usize = 25 << 20;
/// Hexadecimal HMAC-SHA-256 of the body: GitHub; Bitbucket; Gitea, Forgejo and Gogs.
const SIGNATURES: [&str; 5] =
    ["x-hub-signature-256", "x-hub-signature", "x-gitea-signature", "x-forgejo-signature", "x-gogs-signature"];
/// GitLab sends the secret itself.
const TOKEN: &str = "x-gitlab-token";

/// Takes the body in parts, so that a stranger's request needs no memory.
pub struct Verifier {
    secret: String,
    body: hmac::Context,
}

impl Verifier {
    /// `None` for a stack that follows no repository.
    pub fn of(state: &dyn ClusterState, stack: &str) -> Option<Self> {
        let follow: Follow = state.document(&Follow::path(stack))?.read().ok()?;
        Some(Self::new(follow.hook_secret.0))
    }

    pub(super) fn new(secret: String) -> Self {
        Self { body: hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes())), secret }
    }

    pub fn update(&mut self, part: &[u8]) {
        self.body.update(part);
    }

    /// `header` returns the value of a header by its name in lower case.
    pub fn accepts<'a>(self, header: impl Fn(&str) -> Option<&'a str>) -> bool {
        // Comparing their MACs takes the same time wherever two values differ.
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes());
        let is_equal = |a: &[u8], b: &[u8]| hmac::verify(&key, a, hmac::sign(&key, b).as_ref()).is_ok();
        let expected = self.body.sign();
        let signatures = SIGNATURES.into_iter().filter_map(&header);
        let mut signatures = signatures.filter_map(|text| hex::decode(text.trim_start_matches("sha256=")).ok());
        signatures.any(|given| is_equal(&given, expected.as_ref()))
            || header(TOKEN).is_some_and(|given| is_equal(given.as_bytes(), self.secret.as_bytes()))
    }
}
