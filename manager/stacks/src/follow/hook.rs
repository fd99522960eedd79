//! Checks that a request of a webhook comes from somebody who has the stack's secret. Its content is never read: it only
//! makes the leader look at the repository, so a replay does no harm.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;
use skep_core::view::View;
use skep_proto::model::follow::Follow;

/// GitHub sends no larger request.
pub const MAX_BYTES: usize = 25 << 20;
/// Hexadecimal HMAC-SHA-256 of the body: GitHub; Bitbucket; Gitea, Forgejo and Gogs.
const SIGNATURES: [&str; 5] =
    ["x-hub-signature-256", "x-hub-signature", "x-gitea-signature", "x-forgejo-signature", "x-gogs-signature"];
/// GitLab sends the secret itself.
const TOKEN: &str = "x-gitlab-token";
/// The only field of a request that is sent as a form.
const FIELD: &str = "payload=";

/// Takes the body in parts, so that a stranger's request needs no memory.
pub struct Verifier<H> {
    secret: String,
    /// Returns the value of a header by its name in lower case.
    header: H,
    body: hmac::Context,
    /// Of a form, Gitea signs the field's value and GitHub the body.
    field: hmac::Context,
    form: FormDecoder,
    /// Standard Webhooks 1.0, which GitLab follows with a signing token.
    message: hmac::Context,
}

/// Decodes the value of [`FIELD`] (`application/x-www-form-urlencoded`).
#[derive(Default)]
struct FormDecoder {
    position: usize,
    /// The digits after a `%` so far.
    escape: Option<Vec<u8>>,
}

/// The secret in the form of Standard Webhooks.
pub fn signing_token(secret: &str) -> String {
    format!("whsec_{}", BASE64_STANDARD.encode(signing_key(secret)))
}

fn signing_key(secret: &str) -> Vec<u8> {
    hex::decode(secret).unwrap_or_else(|_| secret.into())
}

impl<'a, H: Fn(&str) -> Option<&'a str>> Verifier<H> {
    /// `None` for a stack that follows no repository.
    pub fn of(state: &View, stack: &str, header: H) -> Option<Self> {
        let follow: Follow = state.document(&Follow::path(stack))?.read().ok()?;
        Some(Self::new(follow.hook_secret.0, header))
    }

    pub(super) fn new(secret: String, header: H) -> Self {
        let context = |key: &[u8]| hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
        let body = context(secret.as_bytes());
        let mut message = context(&signing_key(&secret));
        let [id, time] = ["webhook-id", "webhook-timestamp"].map(|name| header(name).unwrap_or_default());
        message.update(format!("{id}.{time}.").as_bytes());
        Self { secret, header, field: body.clone(), body, form: FormDecoder::default(), message }
    }

    pub fn update(&mut self, part: &[u8]) {
        self.body.update(part);
        self.message.update(part);
        if self.is_form() {
            self.field.update(&part.iter().filter_map(|byte| self.form.decode(*byte)).collect::<Vec<_>>());
        }
    }

    pub fn accepts(self) -> bool {
        // Comparing their MACs takes the same time wherever two values differ.
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes());
        let is_equal = |a: &[u8], b: &[u8]| hmac::verify(&key, a, hmac::sign(&key, b).as_ref()).is_ok();
        let is_form = self.is_form();
        let header = self.header;
        let [body, field, message] = [self.body, self.field, self.message].map(hmac::Context::sign);
        let signatures = SIGNATURES.into_iter().filter_map(&header);
        let mut signatures = signatures.filter_map(|text| hex::decode(text.trim_start_matches("sha256=")).ok());
        let standard = header("webhook-signature").unwrap_or_default().split(' ');
        let mut standard = standard.filter_map(|text| BASE64_STANDARD.decode(text.strip_prefix("v1,")?).ok());
        signatures.any(|given| is_equal(&given, body.as_ref()) || (is_form && is_equal(&given, field.as_ref())))
            || standard.any(|given| is_equal(&given, message.as_ref()))
            || header(TOKEN).is_some_and(|given| is_equal(given.as_bytes(), self.secret.as_bytes()))
    }

    fn is_form(&self) -> bool {
        (self.header)("content-type").is_some_and(|kind| kind.starts_with("application/x-www-form-urlencoded"))
    }
}

impl FormDecoder {
    fn decode(&mut self, byte: u8) -> Option<u8> {
        self.position += 1;
        match (self.escape.take().as_deref(), byte) {
            _ if self.position <= FIELD.len() => {}
            (Some([first]), _) => return hex::decode([*first, byte]).ok()?.pop(),
            (Some(_), _) => self.escape = Some(vec![byte]),
            (None, b'%') => self.escape = Some(Vec::new()),
            (None, b'+') => return Some(b' '),
            (None, _) => return Some(byte),
        }
        None
    }
}
