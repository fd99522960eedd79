//! A stack's Ed25519 key in the forms of OpenSSH.

use ring::signature::{Ed25519KeyPair, KeyPair};
use skep_proto::model::follow::Follow;
use ssh_key::private::Ed25519Keypair;
use ssh_key::{LineEnding, PrivateKey};

/// A line for `authorized_keys`; `None` for a damaged seed.
pub fn public(follow: &Follow, stack: &str) -> Option<String> {
    key(follow, &format!("skep-{stack}"))?.public_key().to_openssh().ok()
}

/// The content of an identity file without a passphrase.
pub fn private(follow: &Follow) -> Option<String> {
    if !follow.source.ssh_key.0.is_empty() {
        // ssh reads neither CRLF nor a last line without its end.
        return Some(follow.source.ssh_key.0.replace('\r', "") + "\n");
    }
    Some(key(follow, "")?.to_openssh(LineEnding::LF).ok()?.to_string())
}

fn key(follow: &Follow, comment: &str) -> Option<PrivateKey> {
    let seed = hex::decode(&follow.deploy_key.0).ok()?;
    let public = Ed25519KeyPair::from_seed_unchecked(&seed).ok()?.public_key().as_ref().try_into().ok()?;
    PrivateKey::new(Ed25519Keypair { public, private: seed[..].try_into().ok()? }.into(), comment).ok()
}
