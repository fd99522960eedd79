//! The keyed hash of blocks and attributes.
//!
//! It is the tag of an AEAD under a fixed nonce: a universal hash, several times as fast as SHA-256. Collisions cannot
//! be crafted without the key, so neither the key nor a hash may become known to the writers of a folder.

use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

use crate::Error;

/// The unit of comparison, in bytes: a page of PostgreSQL. Larger blocks multiply the delta of a database.
pub const BLOCK: usize = 8192;

pub type Hash = [u8; 16];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    Gcm,
    /// For processors without AES instructions, such as that of the Raspberry Pi 4.
    Poly1305,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Key {
    pub algorithm: Algorithm,
    pub secret: [u8; 32],
}

pub struct Hasher {
    key: LessSafeKey,
    /// ring is much faster at encrypting a copy than at authenticating the original as associated data.
    scratch: Vec<u8>,
}

impl Key {
    pub fn generate() -> Result<Self, Error> {
        let algorithm = if has_aes() { Algorithm::Gcm } else { Algorithm::Poly1305 };
        Ok(Self { algorithm, secret: random()? })
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Key").finish_non_exhaustive()
    }
}

impl Hasher {
    pub fn new(key: &Key) -> Self {
        let algorithm = match key.algorithm {
            Algorithm::Gcm => &AES_256_GCM,
            Algorithm::Poly1305 => &CHACHA20_POLY1305,
        };
        let key = UnboundKey::new(algorithm, &key.secret).expect("both algorithms take 32 bytes");
        Self { key: LessSafeKey::new(key), scratch: Vec::new() }
    }

    /// Pads a file's last block with zeros, so that its hash stays valid when the file is extended.
    pub fn block(&mut self, content: &[u8]) -> Hash {
        static ZEROS: [u8; BLOCK] = [0; BLOCK];
        self.hash(content, &ZEROS[content.len().min(BLOCK)..])
    }

    /// The hash of a block of zeros.
    pub fn zeros(&mut self) -> Hash {
        self.block(&[])
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> Hash {
        self.hash(bytes, &[])
    }

    fn hash(&mut self, bytes: &[u8], padding: &[u8]) -> Hash {
        self.scratch.clear();
        self.scratch.extend_from_slice(bytes);
        self.scratch.extend_from_slice(padding);
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut self.scratch);
        tag.expect("the input is far below 64 GiB").as_ref().try_into().expect("a tag has 16 bytes")
    }
}

pub fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| Error::NoRandom)?;
    Ok(bytes)
}

fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}
