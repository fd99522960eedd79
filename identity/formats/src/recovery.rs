//! The password of a backup target, and the keys of its repositories.
//!
//! Every key is derived from the password and the repository's path, so nothing but the password has to outlive a
//! cluster. A change of any label or parameter here makes existing backups unreadable.

use std::fmt;
use std::str::FromStr;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hkdf};
use skep_proto::model::repository::{Confidential, RepositoryKey};

/// Crockford's base 32: without I, L, O and U, which are easily misread.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// Characters of 5 bits each: 180 random bits, and a checksum of 20.
const RANDOM: usize = 36;
const CHECKSUM: usize = 4;
const GROUP: usize = 5;
/// scrypt's cost protects weak passwords, which this one never is. restic refuses an `N` below 2.
const SCRYPT_LOG_N: u8 = 4;
const SCRYPT_R: u32 = 1;
const SCRYPT_P: u32 = 1;

/// Eight groups of five letters and digits, separated by hyphens.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryPassword(String);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    #[error(
        "this is not a recovery password: give the one that skep showed when the target was added, which has 8 groups \
         of 5 letters and digits"
    )]
    Malformed,
    #[error("the recovery password has a typo: compare it with the one that skep showed when the target was added")]
    Typo,
}

/// The number of bytes that HKDF is asked for.
struct Length(usize);

impl RecoveryPassword {
    /// `rng` must be fit for keys.
    pub fn generate(rng: &mut dyn rand::Rng) -> Self {
        let mut random = [0; RANDOM];
        rng.fill_bytes(&mut random);
        Self::with_checksum(&random.map(character))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The key of the repository at this path of the target. It is the same on every call.
    ///
    /// The formats are those of restic's `doc/design.rst`, "Keys, Encryption and MAC".
    pub fn key(&self, repository: &str) -> RepositoryKey {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"skep recovery password 1").extract(self.0.as_bytes());
        let mut derived = [0; 144];
        secret
            .expand(&[b"repository ", repository.as_bytes()], Length(derived.len()))
            .and_then(|output| output.fill(&mut derived))
            .expect("HKDF yields up to 255 digests");
        let master = &derived[..64];
        let salt = &derived[64..128];
        let nonce = &derived[128..];
        let [encrypt, k, r] = [&master[..32], &master[32..48], &master[48..]].map(|part| STANDARD.encode(part));
        let master = format!(r#"{{"mac":{{"k":"{k}","r":"{r}"}},"encrypt":"{encrypt}"}}"#);

        let mut wrapping = aes256ctr_poly1305aes::Key::default();
        let cost = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, SCRYPT_P).expect("the parameters are valid");
        scrypt::scrypt(self.0.as_bytes(), salt, &cost, &mut wrapping).expect("scrypt yields 64 bytes");
        // The salt differs for each repository, so this key encrypts no other message.
        let sealed = Aes256CtrPoly1305Aes::new(&wrapping).encrypt(nonce.into(), master.as_bytes());
        let data = STANDARD.encode([nonce, &sealed.expect("the message is short")].concat());
        let salt = STANDARD.encode(salt);
        let n = 1 << SCRYPT_LOG_N;
        let kdf = format!(r#""kdf":"scrypt","N":{n},"r":{SCRYPT_R},"p":{SCRYPT_P},"salt":"{salt}""#);
        let file = format!(r#"{{"username":"skep","hostname":"skep",{kdf},"data":"{data}"}}"#);
        RepositoryKey { master: Confidential(master), file }
    }

    fn with_checksum(random: &[u8]) -> Self {
        let checksum = digest::digest(&digest::SHA256, random);
        let checksum = checksum.as_ref()[..CHECKSUM].iter().copied().map(character);
        let characters: Vec<char> = random.iter().copied().chain(checksum).map(char::from).collect();
        Self(characters.chunks(GROUP).map(String::from_iter).collect::<Vec<_>>().join("-"))
    }
}

impl FromStr for RecoveryPassword {
    type Err = RecoveryError;

    /// Accepts only the spelling that was generated, because the stock restic accepts no other.
    fn from_str(text: &str) -> Result<Self, RecoveryError> {
        let text = text.trim();
        let characters: Vec<u8> = text.bytes().filter(|&byte| byte != b'-').collect();
        // A few characters too many or too few are still a typo.
        if characters.len().abs_diff(RANDOM + CHECKSUM) > 2 {
            return Err(RecoveryError::Malformed);
        }
        let random = &characters[..RANDOM];
        let password = Self::with_checksum(random);
        let is_valid = password.0 == text && random.iter().all(|byte| ALPHABET.contains(byte));
        if is_valid { Ok(password) } else { Err(RecoveryError::Typo) }
    }
}

impl fmt::Debug for RecoveryPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryPassword")
    }
}

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

fn character(byte: u8) -> u8 {
    ALPHABET[usize::from(byte) % ALPHABET.len()]
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const KNOWN: &str = "01234-56789-ABCDE-FGHJK-MNPQR-STVWX-YZ012-3ZE8C";

    #[test]
    fn a_generated_password_is_read_back_and_never_shown() {
        let password = RecoveryPassword::generate(&mut StdRng::seed_from_u64(1));
        assert_eq!(format!(" {}\n", password.as_str()).parse(), Ok(password.clone()));
        assert_eq!(format!("{password:?}"), "RecoveryPassword");
    }

    #[test]
    fn a_changed_or_missing_character_is_a_typo() {
        for at in 0..KNOWN.len() {
            for other in ["", "O", if &KNOWN[at..=at] == "7" { "8" } else { "7" }] {
                let text = [&KNOWN[..at], other, &KNOWN[at + 1..]].concat();
                assert_eq!(text.parse::<RecoveryPassword>(), Err(RecoveryError::Typo), "{text}");
            }
        }
        assert_eq!("hunter2".parse::<RecoveryPassword>(), Err(RecoveryError::Malformed));
    }

    /// The expected key was computed with Python's `hmac`.
    #[test]
    fn the_key_of_a_repository_never_changes_and_is_its_own() {
        let password: RecoveryPassword = KNOWN.parse().unwrap();
        let key = password.key("cluster");
        assert_eq!(
            key.master.0,
            concat!(
                r#"{"mac":{"k":"m/N9eDeelRjLZpYitrqEew==","r":"rwGJSgtqto5Go3aEVP+myQ=="},"#,
                r#""encrypt":"WSzg0RK8uNzAnouJRc4xbLydrxRuSdT81iPhTXgmEmg="}"#
            )
        );
        assert_eq!(password.key("cluster"), key);
        assert_ne!(password.key("volumes/db").master, key.master);
    }
}
