//! The record of a complete round.

use std::collections::HashSet;

use super::fingerprint::Fingerprint;
use crate::disk::Root;
use crate::wire::{Encode, Input, fields};
use crate::{Error, path, stored};

/// Format 1 has no fingerprints.
const FORMAT: u32 = 2;

/// A complete round of a standby.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Generation {
    pub names: Vec<String>,
    /// As given to [`Standby::receive`](crate::Standby::receive).
    pub note: Vec<u8>,
    /// One for each name, or none.
    pub(crate) fingerprints: Vec<Fingerprint>,
}

impl Generation {
    pub(super) fn fingerprint(&self, name: &str) -> Option<&Fingerprint> {
        self.fingerprints.get(self.names.iter().position(|own| own == name)?)
    }

    pub(super) fn read(dir: &Root, file: &[u8]) -> Result<Option<Self>, Error> {
        stored::read(dir, file, FORMAT)?
            .map(|body| Self::decode(&body).map_err(|_| stored::damaged(dir, file)))
            .transpose()
    }

    pub(super) fn write(&self, dir: &Root, file: &[u8]) -> Result<(), Error> {
        let mut body = Vec::new();
        fields!(&mut body, self.note, self.names.len() as u32);
        self.names.iter().for_each(|name| name.as_bytes().encode(&mut body));
        self.fingerprints.iter().for_each(|fingerprint| fingerprint.encode(&mut body));
        stored::write(dir, file, FORMAT, &body)
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, Error> {
        const MALFORMED: Error = Error::Invalid("the name of a volume is malformed");
        let mut input = Input::new(body);
        let note = input.read::<&[u8]>()?.to_vec();
        let mut names = Vec::new();
        for _ in 0..input.read::<u32>()? {
            names.push(str::from_utf8(input.read()?).map_err(|_| MALFORMED)?.to_owned());
        }
        let mut fingerprints = Vec::new();
        if !input.is_empty() {
            fingerprints = names.iter().map(|_| input.read()).collect::<Result<_, _>>()?;
        }
        input.finish()?;
        if find_invalid(&names).is_some() { Err(MALFORMED) } else { Ok(Self { names, note, fingerprints }) }
    }
}

/// The first name that occurs twice or cannot be that of a folder.
pub fn find_invalid(names: &[String]) -> Option<&String> {
    let mut seen = HashSet::new();
    names
        .iter()
        .find(|name| name.is_empty() || name.contains('/') || !path::is_valid(name.as_bytes()) || !seen.insert(*name))
}
