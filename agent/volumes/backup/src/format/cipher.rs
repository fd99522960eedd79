//! AES-256 in counter mode with Poly1305-AES. A message is the nonce, the ciphertext and the tag.

use aes256ctr_poly1305aes::aead::AeadInPlace;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use skep_proto::model::repository::RepositoryKey;

use super::Id;
use crate::Error;

const NONCE: usize = 16;
const TAG: usize = 16;

pub struct Cipher {
    encryption_key: Vec<u8>,
    aead: Aes256CtrPoly1305Aes,
}

impl Cipher {
    pub fn new(key: &RepositoryKey) -> Result<Self, Error> {
        // Invalid JSON gets the error below: the parser's message could quote the key.
        let master: serde_json::Value = serde_json::from_str(&key.master.0).unwrap_or_default();
        let part =
            |path, length| STANDARD.decode(master.pointer(path)?.as_str()?).ok().filter(|key| key.len() == length);
        let (Some(encryption_key), Some(k), Some(r)) = (part("/encrypt", 32), part("/mac/k", 16), part("/mac/r", 16))
        else {
            return Err(Error::invalid("key of the repository", "it is no master key of restic"));
        };
        let bytes = [&encryption_key[..], &k, &r].concat();
        Ok(Self { aead: Aes256CtrPoly1305Aes::new(Key::from_slice(&bytes)), encryption_key })
    }

    /// Appends the message to `out`.
    pub fn seal(&self, plain: &[u8], out: &mut Vec<u8>) {
        let nonce: [u8; NONCE] = rand::random();
        out.extend_from_slice(&nonce);
        let start = out.len();
        out.extend_from_slice(plain);
        let tag = self.aead.encrypt_in_place_detached(&nonce.into(), &[], &mut out[start..]);
        out.extend_from_slice(&tag.expect("it fails only with associated data"));
    }

    /// `None` if the message was changed, or sealed with another key.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE>()?;
        let (text, tag) = rest.split_last_chunk::<TAG>()?;
        let mut plain = text.to_vec();
        self.aead.decrypt_in_place_detached(nonce.into(), &[], &mut plain, tag.into()).ok().map(|()| plain)
    }

    /// A secret for another purpose, which does not reveal the key.
    pub fn derive(&self, purpose: &[u8]) -> Id {
        Id::of(&[purpose, &self.encryption_key].concat())
    }
}
