//! The file format of age (age-encryption.org/v1) with X25519 recipients, binary or armored. The primitives are ring's
//! and dalek's; the crate `age` would add some forty packages for passphrases, plugins and translations.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use x25519_dalek::{PublicKey, StaticSecret};

const VERSION: &str = "age-encryption.org/v1";
const BEGIN: &str = "-----BEGIN AGE ENCRYPTED FILE-----";
const END: &str = "-----END AGE ENCRYPTED FILE-----";
/// Characters of a full line of base64.
const COLUMNS: usize = 64;
const CHUNK: usize = 64 << 10;
const TAG: usize = 16;
/// Each recipient costs a key exchange.
const MAX_STANZAS: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AgeError {
    #[error("it is damaged")]
    Damaged,
    #[error("it is encrypted for another key")]
    NotRecipient,
}

/// A file whose header is parsed, but not yet authenticated.
pub struct Encrypted {
    stanzas: Vec<Stanza>,
    /// Up to and including `---`.
    header: Vec<u8>,
    mac: Vec<u8>,
    payload: Vec<u8>,
}

struct Stanza {
    arguments: Vec<String>,
    body: Vec<u8>,
}

/// Whether the content is a file of age, whole or damaged.
pub fn is_age(content: &[u8]) -> bool {
    content.starts_with(VERSION.as_bytes())
        || text(content).is_some_and(|text| text.starts_with(BEGIN) || text.starts_with(VERSION))
}

/// The text without what editors and shells add: UTF-16, a byte order mark, indentation, and lines of comments.
fn text(content: &[u8]) -> Option<String> {
    let text = skep_manifest::compose::dotenv::decode(content.to_vec()).ok()?;
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    // Base64 may begin with `//`, but has no space.
    Some(lines.filter(|line| !line.starts_with(['#', ';']) && !line.starts_with("// ")).collect())
}

/// An armored file. `note` is a further stanza, which other readers skip; its words are printable ASCII.
pub fn encrypt(plain: &[u8], recipient: &PublicKey, note: &[&str]) -> String {
    let (file_key, nonce): ([u8; 16], [u8; 16]) = rand::random();
    let ephemeral = StaticSecret::from(rand::random::<[u8; 32]>());
    let share = PublicKey::from(&ephemeral);
    let wrapping = wrapping_key(ephemeral.diffie_hellman(recipient).as_bytes(), &share, recipient);
    let [share, wrapped] =
        [&share.as_bytes()[..], &seal(&wrapping, [0; 12], &file_key)].map(|bytes| BASE64_STANDARD_NO_PAD.encode(bytes));
    let header = format!("{VERSION}\n-> X25519 {share}\n{wrapped}\n-> {}\n\n---", note.join(" "));
    let mac = BASE64_STANDARD_NO_PAD.encode(hmac::sign(&mac_key(&file_key), header.as_bytes()));
    let mut file = [format!("{header} {mac}\n").as_bytes(), &nonce].concat();
    let (key, count) = (derive(&file_key, &nonce, b"payload"), plain.len().div_ceil(CHUNK).max(1));
    for index in 0..count {
        let chunk = &plain[index * CHUNK..plain.len().min((index + 1) * CHUNK)];
        file.extend(seal(&key, chunk_nonce(index, count), chunk));
    }
    let lines = Vec::from_iter(file.chunks(COLUMNS / 4 * 3).map(|line| BASE64_STANDARD.encode(line)));
    format!("{BEGIN}\n{}\n{END}\n", lines.join("\n"))
}

impl Encrypted {
    /// # Errors
    /// [`AgeError::Damaged`].
    pub fn parse(content: &[u8]) -> Result<Self, AgeError> {
        let file = if content.starts_with(VERSION.as_bytes()) { Some(content.to_vec()) } else { unarmored(content) };
        file.and_then(|file| Self::parse_binary(&file)).ok_or(AgeError::Damaged)
    }

    fn parse_binary(file: &[u8]) -> Option<Self> {
        let mut position = 0;
        let mut next = || {
            let start = position;
            position += file[start..].iter().position(|byte| *byte == b'\n')? + 1;
            Some((start, std::str::from_utf8(&file[start..position - 1]).ok()?))
        };
        next().filter(|(_, line)| *line == VERSION)?;
        let mut stanzas = Vec::new();
        loop {
            let (start, line) = next()?;
            if let Some(mac) = line.strip_prefix("--- ") {
                let (header, payload) = (file[..start + 3].to_vec(), file[start + line.len() + 1..].to_vec());
                let mac = BASE64_STANDARD_NO_PAD.decode(mac).ok().filter(|mac| mac.len() == 32)?;
                return Some(Self { stanzas, header, mac, payload });
            }
            let arguments = Vec::from_iter(line.strip_prefix("-> ")?.split(' ').map(str::to_owned));
            let is_word = |word: &String| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
            (arguments.iter().all(is_word) && stanzas.len() < MAX_STANZAS).then_some(())?;
            // The body ends with its first line that is not full.
            let mut body = Vec::new();
            loop {
                let (_, line) = next().filter(|(_, line)| line.len() <= COLUMNS)?;
                BASE64_STANDARD_NO_PAD.decode_vec(line, &mut body).ok()?;
                if line.len() < COLUMNS {
                    break;
                }
            }
            stanzas.push(Stanza { arguments, body });
        }
    }

    /// The further words of the stanza of this type.
    pub fn note(&self, kind: &str) -> Option<&[String]> {
        self.stanzas.iter().find(|stanza| stanza.arguments[0] == kind).map(|stanza| &stanza.arguments[1..])
    }

    /// # Errors
    /// [`AgeError`]. No part of a damaged file is returned.
    pub fn decrypt(&self, identity: &StaticSecret) -> Result<Vec<u8>, AgeError> {
        let file_key = self.file_key(identity)?;
        hmac::verify(&mac_key(&file_key), &self.header, &self.mac).map_err(|_| AgeError::Damaged)?;
        let (nonce, chunks) = self.payload.split_first_chunk::<16>().ok_or(AgeError::Damaged)?;
        let (key, count) = (derive(&file_key, nonce, b"payload"), chunks.len().div_ceil(CHUNK + TAG));
        let mut plain = Vec::with_capacity(chunks.len());
        for (index, chunk) in chunks.chunks(CHUNK + TAG).enumerate() {
            // Only an empty file has an empty chunk.
            let opened = open(&key, chunk_nonce(index, count), chunk).filter(|opened| index == 0 || !opened.is_empty());
            plain.extend(opened.ok_or(AgeError::Damaged)?);
        }
        if count == 0 { Err(AgeError::Damaged) } else { Ok(plain) }
    }

    fn file_key(&self, identity: &StaticSecret) -> Result<Vec<u8>, AgeError> {
        for Stanza { arguments, body } in self.stanzas.iter().filter(|stanza| stanza.arguments[0] == "X25519") {
            let [_, share] = &arguments[..] else { return Err(AgeError::Damaged) };
            let share = BASE64_STANDARD_NO_PAD.decode(share).ok().and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
            let share = PublicKey::from(share.ok_or(AgeError::Damaged)?);
            let shared = identity.diffie_hellman(&share);
            if !shared.was_contributory() || body.len() != 16 + TAG {
                return Err(AgeError::Damaged);
            }
            if let Some(key) = open(&wrapping_key(shared.as_bytes(), &share, &identity.into()), [0; 12], body) {
                return Ok(key);
            }
        }
        Err(AgeError::NotRecipient)
    }
}

/// Any white space between the markers is skipped, since editors and YAML change line ends and indentation.
fn unarmored(content: &[u8]) -> Option<Vec<u8>> {
    let whole = text(content)?;
    let text = whole.strip_prefix(BEGIN)?.strip_suffix(END)?;
    BASE64_STANDARD.decode(text.split_ascii_whitespace().collect::<String>()).ok()
}

/// A file of age in the middle of other text.
pub fn embedded(content: &[u8]) -> Option<Encrypted> {
    let text = text(content)?;
    let (armor, _) = text.split_once(BEGIN)?.1.split_once(END)?;
    Encrypted::parse(format!("{BEGIN}{armor}{END}").as_bytes()).ok()
}

/// HKDF-SHA-256 (RFC 5869).
pub fn derive(secret: &[u8], salt: &[u8], info: &[u8]) -> [u8; 32] {
    let (mut key, info) = ([0; 32], [info]);
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    let filled = extracted.expand(&info, hkdf::HKDF_SHA256).and_then(|output| output.fill(&mut key));
    filled.expect("a key is as long as a hash");
    key
}

fn wrapping_key(shared: &[u8; 32], share: &PublicKey, recipient: &PublicKey) -> [u8; 32] {
    derive(shared, &[*share.as_bytes(), *recipient.as_bytes()].concat(), b"age-encryption.org/v1/X25519")
}

fn mac_key(file_key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &derive(file_key, &[], b"header"))
}

/// A counter of eleven bytes, and whether the chunk is the last.
fn chunk_nonce(index: usize, count: usize) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[3..11].copy_from_slice(&(index as u64).to_be_bytes());
    nonce[11] = u8::from(index + 1 == count);
    nonce
}

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has 32 bytes"))
}

fn seal(key: &[u8; 32], nonce: [u8; 12], plain: &[u8]) -> Vec<u8> {
    let mut sealed = plain.to_vec();
    let done = cipher(key).seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed);
    done.expect("a chunk is short");
    sealed
}

fn open(key: &[u8; 32], nonce: [u8; 12], sealed: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = sealed.to_vec();
    Some(cipher(key).open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes).ok()?.to_vec())
}

/// A public key as `age --recipient` takes it: Bech32 (BIP 173) with the prefix `age`.
pub fn recipient(key: &PublicKey) -> String {
    const ALPHABET: &[u8; 32] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";
    const GENERATOR: [u32; 5] = [0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3];
    let bit = |at: usize| key.as_bytes().get(at / 8).map_or(0, |byte| u32::from(byte >> (7 - at % 8) & 1));
    let data = Vec::from_iter((0..256).step_by(5).map(|at| (at..at + 5).fold(0, |group, at| group << 1 | bit(at))));
    let prefix = b"age".map(u32::from);
    let checked = [&prefix.map(|c| c >> 5)[..], &[0], &prefix.map(|c| c & 31), &data, &[0; 6]].concat();
    let sum = 1 ^ checked.into_iter().fold(1, |sum: u32, group| {
        let terms = GENERATOR.iter().enumerate().filter(|(at, _)| sum >> (25 + at) & 1 == 1);
        terms.fold((sum & 0x1ff_ffff) << 5 ^ group, |sum, (_, term)| sum ^ term)
    });
    let groups = data.into_iter().chain((0..6).rev().map(|at| sum >> (5 * at) & 31));
    "age1".chars().chain(groups.map(|group| char::from(ALPHABET[group as usize]))).collect()
}
