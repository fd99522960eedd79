//! Encrypts a manager's key on disk while the swarm is locked. Only an unlocked manager has the seal.

use std::fmt;

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use rand::{Rng, rand_core::UnwrapErr, rngs::SysRng};

/// Associated data, so that no other ciphertext of the same key is accepted as a node's key.
const CONTEXT: &[u8] = b"skep node key 1";

/// Encrypts and decrypts a node's key. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeSeal([u8; 32]);

impl NodeSeal {
    pub fn new(key: [u8; 32]) -> Self {
        Self(key)
    }

    /// Encrypts; returns nonce, ciphertext and tag.
    pub(crate) fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let mut nonce = [0; 24];
        UnwrapErr(SysRng).fill_bytes(&mut nonce);
        let sealed = XChaCha20Poly1305::new(&self.0.into())
            .encrypt(&XNonce::from(nonce), Payload { msg: plain, aad: CONTEXT })
            .expect("a key is far below the cipher's limit");
        [&nonce[..], &sealed].concat()
    }

    /// Decrypts; `None` if the key is wrong or the text was changed.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = sealed.split_first_chunk::<24>()?;
        let cipher = XChaCha20Poly1305::new(&self.0.into());
        cipher.decrypt(&XNonce::from(*nonce), Payload { msg: sealed, aad: CONTEXT }).ok()
    }
}

impl fmt::Debug for NodeSeal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeSeal(…)")
    }
}
