//! Files of age (age-encryption.org/v1) with X25519 recipients, binary or armored, as editors and shells save them.

use std::cell::Cell;
use std::collections::HashSet;
use std::io::{self, Read, Write};
use std::iter::once;

use age::armor::{ArmoredWriter, Format};
use age::{DecryptError, Decryptor, EncryptError, Encryptor, x25519};
use age_core::format::{FileKey, Stanza};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bech32::{Bech32, Hrp};
use ring::hkdf;
use skep_proto::text::{DecodeError, decode};

const VERSION: &str = "age-encryption.org/v1";
const BEGIN: &str = "-----BEGIN AGE ENCRYPTED FILE-----";
const END: &str = "-----END AGE ENCRYPTED FILE-----";
/// Each recipient costs a key exchange, and the library parses the header again after each of its lines.
const MAX_STANZAS: usize = 64;
const MAX_HEADER_BYTES: usize = 64 << 10;

/// The bytes of a private or a public key.
pub type Key = [u8; 32];

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AgeError {
    #[error("it is damaged")]
    Damaged,
    #[error("it is encrypted for another key")]
    NotRecipient,
    #[error(transparent)]
    Encoding(#[from] DecodeError),
}

/// A binary file with a header of bounded size, not yet authenticated.
pub struct Encrypted(Vec<u8>);

/// A stanza with one word and no key, which other readers skip.
struct Note<'a> {
    tag: &'a str,
    word: &'a str,
}

/// Opens nothing, and keeps the word of a [`Note`].
struct NoteReader<'a> {
    tag: &'a str,
    word: Cell<Option<String>>,
}

/// Whether the content is a file of age, whole or damaged. One in a wrong encoding counts, so that it is refused, and
/// no container gets it in place of the secret.
pub fn is_age(content: &[u8]) -> bool {
    let has_marker = |text: String| text.starts_with(BEGIN) || text.starts_with(VERSION);
    if content.starts_with(VERSION.as_bytes()) {
        return true;
    }
    if let Ok(text) = text(content) {
        return has_marker(text);
    }
    let ascii: Vec<u8> = content.iter().copied().filter(|byte| byte.is_ascii() && *byte != 0).collect();
    text(&ascii).is_ok_and(has_marker)
}

/// The text without what editors and shells add: indentation, and lines of comments.
fn text(content: &[u8]) -> Result<String, DecodeError> {
    let text = decode(content)?;
    let lines = text.split(['\n', '\r']).map(str::trim);
    // Base64 may begin with `//`, but has no space.
    Ok(lines.filter(|line| !line.starts_with(['#', ';']) && !line.starts_with("// ")).collect())
}

/// An armored file with a note, whose tag and word are printable ASCII.
#[expect(deprecated, reason = "users have stored the X25519 recipients of their stacks")]
pub fn encrypt(plain: &[u8], public: &Key, tag: &str, word: &str) -> io::Result<String> {
    let key: x25519::Recipient = recipient(public).parse().map_err(io::Error::other)?;
    let all: [&dyn age::Recipient; 2] = [&key, &Note { tag, word }];
    let armor = ArmoredWriter::wrap_output(Vec::new(), Format::AsciiArmor)?;
    let mut file = Encryptor::with_recipients(all.into_iter()).map_err(io::Error::other)?.wrap_output(armor)?;
    file.write_all(plain)?;
    String::from_utf8(file.finish()?.finish()?).map_err(io::Error::other)
}

impl Encrypted {
    /// # Errors
    /// [`AgeError::Damaged`] and [`AgeError::Encoding`].
    pub fn parse(content: &[u8]) -> Result<Self, AgeError> {
        let is_binary = content.starts_with(VERSION.as_bytes());
        let file = if is_binary { Some(content.to_vec()) } else { unarmored(&text(content)?) };
        file.filter(|file| has_small_header(file)).map(Self).ok_or(AgeError::Damaged)
    }

    /// The word of the note with this tag.
    pub fn note(&self, tag: &str) -> Option<String> {
        let reader = NoteReader { tag, word: Cell::default() };
        self.open(&reader).err().and(reader.word.take())
    }

    /// # Errors
    /// [`AgeError`]. No part of a damaged file is returned.
    pub fn decrypt(&self, private: &Key) -> Result<Vec<u8>, AgeError> {
        self.open(&identity(private)).map_err(|error| match error {
            DecryptError::NoMatchingKeys => AgeError::NotRecipient,
            _ => AgeError::Damaged,
        })
    }

    fn open(&self, identity: &dyn age::Identity) -> Result<Vec<u8>, DecryptError> {
        let mut plain = Vec::new();
        Decryptor::new_buffered(&self.0[..])?.decrypt(once(identity))?.read_to_end(&mut plain)?;
        Ok(plain)
    }
}

impl age::Recipient for Note<'_> {
    fn wrap_file_key(&self, _: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        Ok((vec![Stanza { tag: self.tag.into(), args: vec![self.word.into()], body: Vec::new() }], HashSet::new()))
    }
}

impl age::Identity for NoteReader<'_> {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        if stanza.tag == self.tag {
            self.word.set(stanza.args.first().cloned());
        }
        None
    }
}

fn has_small_header(file: &[u8]) -> bool {
    let end = file.windows(5).take(MAX_HEADER_BYTES).position(|bytes| bytes == b"\n--- ");
    end.is_some_and(|end| file[..end].windows(4).filter(|bytes| bytes == b"\n-> ").count() <= MAX_STANZAS)
}

/// Any white space between the markers is skipped, since editors and YAML change line ends and indentation.
fn unarmored(whole: &str) -> Option<Vec<u8>> {
    let text = whole.strip_circumfix(BEGIN, END)?;
    BASE64_STANDARD.decode(text.split_ascii_whitespace().collect::<String>()).ok()
}

/// A file of age in the middle of other text.
pub fn embedded(content: &[u8]) -> Option<Encrypted> {
    let text = text(content).ok()?;
    let (armor, _) = text.split_once(BEGIN)?.1.split_once(END)?;
    Encrypted::parse(format!("{BEGIN}{armor}{END}").as_bytes()).ok()
}

/// HKDF-SHA-256 (RFC 5869).
pub fn derive(secret: &[u8], salt: &[u8], info: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    let info = [info];
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    let filled = extracted.expand(&info, hkdf::HKDF_SHA256).and_then(|output| output.fill(&mut key));
    filled.expect("a key is as long as a hash");
    key
}

pub fn public_key(private: &Key) -> Key {
    let (_, bytes) = bech32::decode(&identity(private).to_public().to_string()).expect("a recipient is Bech32");
    bytes.try_into().expect("an X25519 key has 32 bytes")
}

/// A public key as `age --recipient` takes it.
pub fn recipient(public: &Key) -> String {
    encoded("age", public)
}

/// The library takes keys only as text.
fn identity(private: &Key) -> x25519::Identity {
    encoded("age-secret-key-", private).to_uppercase().parse().expect("any 32 bytes are an X25519 key")
}

fn encoded(prefix: &str, key: &Key) -> String {
    bech32::encode::<Bech32>(Hrp::parse_unchecked(prefix), key).expect("a key is shorter than Bech32's limit")
}
