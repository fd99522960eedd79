//! Basic authentication (RFC 7617) against the users of a secret.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use skep_proto::model::users::{PasswordHash, Users};
use tokio::sync::{OnceCell, Semaphore};

use super::local_response::LocalResponse;

/// Bytes of a name and a password together.
const MAX_CREDENTIALS: usize = 512;
const MAX_REMEMBERED: usize = 10_000;
/// Guesses cost one processor at most, and no other request waits for them.
static HASHING: Semaphore = Semaphore::const_new(1);
static WAITING: Semaphore = Semaphore::const_new(64);

pub struct Passwords {
    /// `None` if the secret is missing or cannot be read.
    users: Option<Users>,
    /// Digests of the credentials that were right.
    accepted: Mutex<HashSet<Vec<u8>>>,
    /// Credentials that are being hashed, by their digest. A page's parallel requests wait for one result.
    pending: Mutex<HashMap<Vec<u8>, Weak<OnceCell<bool>>>>,
}

impl Passwords {
    pub fn new(htpasswd: &str) -> Self {
        let users = if htpasswd.is_empty() { None } else { Users::read(htpasswd).ok() };
        Self { users, accepted: Mutex::default(), pending: Mutex::default() }
    }

    pub async fn check(&self, header: Option<&HeaderValue>) -> Result<(), LocalResponse> {
        let users = self.users.as_ref().ok_or(LocalResponse::Incomplete)?;
        let credentials = header.and_then(decode).ok_or(LocalResponse::Unauthorized)?;
        let remembered = digest(&SHA256, credentials.as_bytes()).as_ref().to_vec();
        if self.accepted.lock().contains(&remembered) {
            return Ok(());
        }
        let result = self.result_for(&remembered);
        if !*result.get_or_try_init(|| verify(users, &credentials)).await? {
            return Err(LocalResponse::Unauthorized);
        }
        let mut accepted = self.accepted.lock();
        if accepted.len() == MAX_REMEMBERED {
            accepted.clear();
        }
        accepted.insert(remembered);
        Ok(())
    }

    fn result_for(&self, credentials: &[u8]) -> Arc<OnceCell<bool>> {
        let mut pending = self.pending.lock();
        pending.retain(|_, result| result.strong_count() > 0);
        let result = pending.get(credentials).and_then(Weak::upgrade).unwrap_or_default();
        pending.insert(credentials.to_vec(), Arc::downgrade(&result));
        result
    }
}

async fn verify(users: &Users, credentials: &str) -> Result<bool, LocalResponse> {
    let (name, password) = credentials.split_once(':').ok_or(LocalResponse::Unauthorized)?;
    let own = users.0.get(name);
    // An unknown name takes as long as a known one.
    let hash = own.or_else(|| users.0.values().next()).ok_or(LocalResponse::Unauthorized)?.clone();
    let _place = WAITING.try_acquire().map_err(|_| LocalResponse::TooMany)?;
    let turn = HASHING.acquire().await;
    let password = password.to_owned();
    let is_right = skep_io::task::spawn_blocking(move || (matches(&hash, password.as_bytes()), drop(turn)).0).await;
    Ok(is_right.unwrap_or(false) && own.is_some())
}

fn decode(header: &HeaderValue) -> Option<String> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let bytes = STANDARD.decode(encoded.trim()).ok().filter(|bytes| bytes.len() <= MAX_CREDENTIALS)?;
    String::from_utf8(bytes).ok()
}

fn matches(hash: &PasswordHash, password: &[u8]) -> bool {
    // Through a digest, so that the time of the comparison says nothing.
    let is_same = |a: &str, b: &str| digest(&SHA256, a.as_bytes()).as_ref() == digest(&SHA256, b.as_bytes()).as_ref();
    match hash {
        PasswordHash::Bcrypt(text) => bcrypt::verify(password, text).unwrap_or(false),
        PasswordHash::Apr1 { salt, digest } => is_same(&apr1(password, salt.as_bytes()), digest),
        PasswordHash::Sha1(text) => is_same(&STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)), text),
    }
}

/// Apache's variant of md5crypt, which `htpasswd` writes by default.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    let md5 = |parts: &[&[u8]]| -> [u8; 16] { parts.iter().fold(Md5::new(), Md5::chain_update).finalize().into() };
    let filler: Vec<_> = md5(&[password, salt, password]).into_iter().cycle().take(password.len()).collect();
    let lengths = std::iter::successors(Some(password.len()), |n| Some(n >> 1)).take_while(|n| *n > 0);
    let bits: Vec<_> = lengths.map(|n| if n & 1 == 1 { 0 } else { password[0] }).collect();
    let mut state = md5(&[password, b"$apr1$", salt, &filler, &bits]);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &state[..]) } else { (&state[..], password) };
        state = md5(&[first, if round % 3 > 0 { salt } else { b"" }, if round % 7 > 0 { password } else { b"" }, last]);
    }
    let alphabet = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let encode = |group: &[usize]| {
        let number = group.iter().fold(0, |number, at| number << 8 | usize::from(state[*at]));
        (0..=group.len()).map(move |digit| char::from(alphabet[number >> (6 * digit) & 63]))
    };
    groups.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of "Password Formats" in the manual of Apache httpd 2.4.
    #[test]
    fn the_hashes_of_htpasswd_are_verified() {
        for hash in [
            "$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC",
            "$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/",
            "{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=",
        ] {
            let read = &Users::read(&format!("myName:{hash}")).unwrap().0["myName"];
            assert!(matches(read, b"myPassword") && !matches(read, b"myPasswore") && !matches(read, b""), "{hash}");
        }
        assert!(Users::read("myName:myPassword").is_err_and(|error| !error.to_string().contains("myPassword")));
    }
}
