//! The node's WireGuard keys. Each key has a file, named by its public key and readable only by root; another file
//! names the key in use. Private keys are not sent over any interface; the process that encrypts reads them from this
//! folder.
//!
//! ```text
//! keys/current        the public key in use, in hex
//! keys/HEX.key        its private key, in base64 as WireGuard's tools write it
//! keys/HEX.key        the next key, while the node changes its key
//! ```

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use skep_io::file::{Kind, replace};
use skep_wireguard::{PrivateKey, PublicKey};

use crate::tunnel::Key;

/// Name of the file that contains the public key in use.
const CURRENT: &str = "current";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys {
    dir: PathBuf,
    /// Public key in use.
    pub current: Key,
    /// Public key that replaces it next, during a key change.
    pub next: Option<Key>,
}

impl Keys {
    /// Reads the keys in `dir`; generates the first one if there is none.
    pub fn open(dir: &Path) -> io::Result<Self> {
        match fs::DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => (),
        }
        let present = list(dir)?;
        let named = fs::read_to_string(dir.join(CURRENT)).ok().and_then(|text| parse(text.trim()));
        let current = match named.filter(|key| present.contains(key)) {
            Some(key) => key,
            None => {
                // There was no key, or its file was lost. Peers learn of the new key from the managers.
                let key = make(dir)?;
                set_current(dir, key)?;
                key
            }
        };
        let mut others = present.into_iter().filter(|key| *key != current);
        let first_other = others.next();
        let next = if named == Some(current) { first_other } else { None };
        for left in others {
            remove(dir, left)?;
        }
        Ok(Self { dir: dir.to_owned(), current, next })
    }

    /// Generates the next key, unless there is one already.
    pub fn begin(&mut self) -> io::Result<Key> {
        match self.next {
            Some(next) => Ok(next),
            None => Ok(*self.next.insert(make(&self.dir)?)),
        }
    }

    /// Switches to the next key, if that is `key`, and removes the former one; returns whether it did.
    ///
    /// # Errors
    /// After an error the switch may still have taken effect: it has once the key's name is written.
    pub fn switch(&mut self, key: Key) -> io::Result<bool> {
        if self.next != Some(key) {
            return Ok(false);
        }
        set_current(&self.dir, key)?;
        let former = std::mem::replace(&mut self.current, key);
        self.next = None;
        remove(&self.dir, former)?;
        Ok(true)
    }
}

/// Reads the private key that belongs to a public key.
///
/// # Errors
/// When the file is missing or contains another key.
pub fn load(dir: &Path, key: Key) -> io::Result<PrivateKey> {
    let text = zeroize::Zeroizing::new(fs::read_to_string(file(dir, key))?);
    let private: PrivateKey = text.trim().parse().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    match PublicKey::from(&private).to_bytes() == key {
        true => Ok(private),
        false => Err(io::Error::new(io::ErrorKind::InvalidData, "the file does not contain the key in its name")),
    }
}

/// Removes all keys, after the node has left its cluster.
pub fn forget(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn file(dir: &Path, key: Key) -> PathBuf {
    dir.join(format!("{}.key", hex(key)))
}

fn hex(key: Key) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn parse(text: &str) -> Option<Key> {
    let mut key = Key::default();
    if text.len() != 2 * key.len() || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    for (byte, digits) in key.iter_mut().zip(text.as_bytes().chunks(2)) {
        *byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
    }
    Some(key)
}

fn list(dir: &Path) -> io::Result<Vec<Key>> {
    let names = fs::read_dir(dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let keys = names.filter_map(|name| parse(name.strip_suffix(".key")?));
    // A file that a power failure truncated contains no key.
    let mut keys: Vec<Key> = keys.filter(|key| load(dir, *key).is_ok()).collect();
    keys.sort_unstable();
    Ok(keys)
}

fn make(dir: &Path) -> io::Result<Key> {
    let private = PrivateKey::generate();
    let key = PublicKey::from(&private).to_bytes();
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file(dir, key))?;
    file.write_all(private.to_base64().as_bytes())?;
    file.sync_all()?;
    Ok(key)
}

fn set_current(dir: &Path, key: Key) -> io::Result<()> {
    replace(&dir.join(CURRENT), hex(key).as_bytes(), Kind::Durable)
}

fn remove(dir: &Path, key: Key) -> io::Result<()> {
    match fs::remove_file(file(dir, key)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_is_readable_only_by_root_and_found_again() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("keys");
        let keys = Keys::open(&dir).unwrap();
        assert_eq!(Keys::open(&dir).unwrap(), keys);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&file(&dir, keys.current))), (0o700, 0o600));
        assert_eq!(PublicKey::from(&load(&dir, keys.current).unwrap()).to_bytes(), keys.current);
        assert!(load(&dir, [1; 32]).is_err());
    }

    #[test]
    fn a_change_of_keys_can_be_resumed_after_a_crash_at_any_step() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        let mut keys = Keys::open(dir).unwrap();
        let first = keys.current;
        let next = keys.begin().unwrap();
        assert_eq!(keys.begin().unwrap(), next);
        assert_eq!(Keys::open(dir).unwrap(), keys, "before the switch");
        assert!(!keys.switch([9; 32]).unwrap());
        set_current(dir, next).unwrap();
        let found = Keys::open(dir).unwrap();
        assert_eq!(found.current, next, "between the name and the removal of the former key");
        set_current(dir, first).unwrap();
        assert!(keys.switch(next).unwrap());
        assert_eq!(Keys::open(dir).unwrap(), keys);
        assert_eq!((keys.current, keys.next, list(dir).unwrap()), (next, None, vec![next]));
    }

    #[test]
    fn a_damaged_key_file_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let first = Keys::open(folder.path()).unwrap().current;
        fs::write(file(folder.path(), first), b"").unwrap();
        let again = Keys::open(folder.path()).unwrap();
        assert_ne!(again.current, first);
        assert_eq!(again.next, None);
    }
}
