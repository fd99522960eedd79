//! The fields of records. Decoding refuses every value that the rest of the crate could not handle.

use std::collections::BTreeMap;

use crate::attributes::{Attributes, is_local_xattr};
use crate::hash::{Algorithm, Hash, Hasher, Key};
use crate::table::Shape;
use crate::{Error, Pass, path};

pub trait Encode {
    fn encode(&self, out: &mut Vec<u8>);
}

pub trait Decode<'a>: Sized {
    fn decode(input: &mut Input<'a>) -> Result<Self, Error>;
}

/// The rest of a frame.
pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn read<T: Decode<'a>>(&mut self) -> Result<T, Error> {
        T::decode(self)
    }

    pub fn path(&mut self) -> Result<&'a [u8], Error> {
        Some(self.read()?).filter(|path: &&[u8]| path::is_valid(path)).ok_or(Error::Invalid("a path is malformed"))
    }

    /// The size of a file, which the kernel holds in a signed number.
    pub fn size(&mut self) -> Result<u64, Error> {
        u64::try_from(self.read::<i64>()?).map_err(|_| Error::Invalid("a file is too large"))
    }

    /// Call it after the final record.
    pub fn finish(&self) -> Result<(), Error> {
        if self.is_empty() { Ok(()) } else { Err(Error::Invalid("a record follows the end")) }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Error> {
        self.0.split_off(..length).ok_or(Error::Invalid("a record is longer than its frame"))
    }
}

pub fn hash_attributes(hasher: &mut Hasher, attributes: &Attributes) -> Hash {
    let mut bytes = Vec::with_capacity(32);
    attributes.encode(&mut bytes);
    hasher.bytes(&bytes)
}

/// Encodes fields one after the other.
macro_rules! fields {
    ($out:expr, $($field:expr),+) => {{ $($field.encode($out);)+ }};
}
pub(crate) use fields;

macro_rules! little_endian {
    ($($number:ty),+) => {$(
        impl Encode for $number {
            fn encode(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }
        }

        impl Decode<'_> for $number {
            fn decode(input: &mut Input<'_>) -> Result<Self, Error> {
                input.read().map(Self::from_le_bytes)
            }
        }
    )+};
}
little_endian!(u8, u32, u64, i64);

impl<const N: usize> Encode for [u8; N] {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
}

impl<const N: usize> Decode<'_> for [u8; N] {
    fn decode(input: &mut Input<'_>) -> Result<Self, Error> {
        Ok(input.take(N)?.try_into().expect("N bytes were taken"))
    }
}

impl Encode for [u8] {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.len() as u32).encode(out);
        out.extend_from_slice(self);
    }
}

impl<'a> Decode<'a> for &'a [u8] {
    fn decode(input: &mut Input<'a>) -> Result<Self, Error> {
        let length: u32 = input.read()?;
        input.take(length as usize)
    }
}

impl<T: Encode> Encode for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            None => fields!(out, 0u8),
            Some(value) => fields!(out, 1u8, value),
        }
    }
}

impl<'a, T: Decode<'a>> Decode<'a> for Option<T> {
    fn decode(input: &mut Input<'a>) -> Result<Self, Error> {
        match input.read::<u8>()? {
            0 => Ok(None),
            1 => input.read().map(Some),
            _ => Err(Error::Invalid("an optional value is malformed")),
        }
    }
}

impl Encode for Pass {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(match self {
            Self::Live => 0,
            Self::Last => 1,
        });
    }
}

impl Decode<'_> for Pass {
    fn decode(input: &mut Input<'_>) -> Result<Self, Error> {
        match input.read::<u8>()? {
            0 => Ok(Self::Live),
            1 => Ok(Self::Last),
            _ => Err(Error::Invalid("the kind of the pass is unknown")),
        }
    }
}

impl Encode for Key {
    fn encode(&self, out: &mut Vec<u8>) {
        match self.algorithm {
            Algorithm::Gcm => fields!(out, 0u8, self.secret),
            Algorithm::Poly1305 => fields!(out, 1u8, self.secret),
        }
    }
}

impl Decode<'_> for Key {
    fn decode(input: &mut Input<'_>) -> Result<Self, Error> {
        let algorithm = match input.read::<u8>()? {
            0 => Algorithm::Gcm,
            1 => Algorithm::Poly1305,
            _ => return Err(Error::Invalid("the hash algorithm is unknown")),
        };
        Ok(Self { algorithm, secret: input.read()? })
    }
}

impl Encode for Shape {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Folder => fields!(out, b'd'),
            Self::File => fields!(out, b'f'),
            Self::Symlink(target) => fields!(out, b'l', target),
            Self::CharacterDevice(major, minor) => fields!(out, b'c', major, minor),
            Self::BlockDevice(major, minor) => fields!(out, b'b', major, minor),
            Self::Pipe => fields!(out, b'p'),
            Self::Foreign => fields!(out, b'?'),
        }
    }
}

impl Decode<'_> for Shape {
    fn decode(input: &mut Input<'_>) -> Result<Self, Error> {
        Ok(match input.read::<u8>()? {
            b'd' => Self::Folder,
            b'f' => Self::File,
            b'l' => match input.read::<&[u8]>()? {
                target if target.len() <= path::MAX_LENGTH => Self::Symlink(target.into()),
                _ => return Err(Error::Invalid("the target of a symbolic link is too long")),
            },
            b'c' => Self::CharacterDevice(input.read()?, input.read()?),
            b'b' => Self::BlockDevice(input.read()?, input.read()?),
            b'p' => Self::Pipe,
            b'?' => Self::Foreign,
            _ => return Err(Error::Invalid("the type of an entry is unknown")),
        })
    }
}

impl Encode for Attributes {
    fn encode(&self, out: &mut Vec<u8>) {
        fields!(out, self.uid, self.gid, self.mode, self.modified.0, self.modified.1, self.xattrs.len() as u32);
        for (name, value) in &self.xattrs {
            fields!(out, name, value);
        }
    }
}

impl Decode<'_> for Attributes {
    fn decode(input: &mut Input<'_>) -> Result<Self, Error> {
        let uid = input.read()?;
        let gid = input.read()?;
        let mode = input.read()?;
        let modified = (input.read()?, input.read()?);
        // To the kernel, the highest id and some values of the nanoseconds mean "leave it as it is".
        if uid == u32::MAX || gid == u32::MAX || mode > 0o7777 || modified.1 >= 1_000_000_000 {
            return Err(Error::Invalid("an owner, mode or time is out of range"));
        }
        let mut xattrs = BTreeMap::new();
        for _ in 0..input.read::<u32>()? {
            let name: &[u8] = input.read()?;
            let value: &[u8] = input.read()?;
            if is_local_xattr(name) {
                return Err(Error::Invalid("an extended attribute is one that only this node may set"));
            }
            xattrs.insert(name.to_vec(), value.to_vec());
        }
        Ok(Self { uid, gid, mode, modified, xattrs })
    }
}
