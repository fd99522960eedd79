//! A stack's Ed25519 key in the forms of OpenSSH (RFC 8709; OpenSSH's `PROTOCOL.key`).

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use skep_proto::model::follow::Follow;

const TYPE: &[u8] = b"ssh-ed25519";

/// A line for `authorized_keys`; `None` for a damaged seed.
pub fn public(follow: &Follow, stack: &str) -> Option<String> {
    let (_, public) = pair(follow)?;
    Some(format!("ssh-ed25519 {} skep-{stack}", BASE64_STANDARD.encode(strings(&[TYPE, &public]))))
}

/// The content of an identity file without a passphrase.
pub fn private(follow: &Follow) -> Option<String> {
    if !follow.source.ssh_key.0.is_empty() {
        // ssh reads neither CRLF nor a last line without its end.
        return Some(follow.source.ssh_key.0.replace('\r', "") + "\n");
    }
    let (seed, public) = pair(follow)?;
    // Two equal numbers that check a passphrase, the key, an empty comment, and padding.
    let mut secret = [&[0; 8][..], &strings(&[TYPE, &public, &[&seed[..], &public].concat(), b""])].concat();
    secret.extend((1..=7).take(secret.len().next_multiple_of(8) - secret.len()));
    let head = [&b"openssh-key-v1\0"[..], &strings(&[b"none", b"none", b""]), &1_u32.to_be_bytes()].concat();
    let file = [head, strings(&[&strings(&[TYPE, &public]), &secret])].concat();
    let lines = Vec::from_iter(file.chunks(48).map(|line| BASE64_STANDARD.encode(line)));
    let label = "OPENSSH PRIVATE KEY";
    Some(format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n")))
}

fn pair(follow: &Follow) -> Option<(Vec<u8>, Vec<u8>)> {
    let seed = hex::decode(&follow.deploy_key.0).ok()?;
    let public = Ed25519KeyPair::from_seed_unchecked(&seed).ok()?.public_key().as_ref().to_vec();
    Some((seed, public))
}

/// Each with its length first (RFC 4251, section 5).
fn strings(parts: &[&[u8]]) -> Vec<u8> {
    parts.iter().flat_map(|part| (part.len() as u32).to_be_bytes().into_iter().chain(part.iter().copied())).collect()
}
