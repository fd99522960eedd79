//! Identifiers: 25 characters of base36 for cluster objects, 64 hexadecimal digits for containers.

use std::fmt;
use std::str::FromStr;

use rand::{Rng, RngExt};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Length of a cluster object's id as text. 36^25 > 2^128, so 25 digits represent every 128-bit value.
pub const ID_LEN: usize = 25;

/// Why a text is not a valid id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseIdError {
    #[error("an id has {expected} characters, but this text has {found}")]
    Length { expected: usize, found: usize },
    #[error("{found:?} is not a digit of an id")]
    Digit { found: char },
    /// 25 digits can exceed 128 bits.
    #[error("the id is larger than 128 bits")]
    Overflow,
}

fn format_base36(mut value: u128) -> [u8; ID_LEN] {
    let mut out = [b'0'; ID_LEN];
    for digit in out.iter_mut().rev() {
        let d = u8::try_from(value % 36).expect("a remainder of 36 fits a byte");
        *digit = if d < 10 { b'0' + d } else { b'a' + d - 10 };
        value /= 36;
    }
    out
}

fn parse_base36(text: &str) -> Result<u128, ParseIdError> {
    if text.len() != ID_LEN {
        return Err(ParseIdError::Length { expected: ID_LEN, found: text.chars().count() });
    }
    text.chars().try_fold(0u128, |value, c| {
        let digit = match c {
            '0'..='9' => c as u128 - '0' as u128,
            'a'..='z' => c as u128 - 'a' as u128 + 10,
            _ => return Err(ParseIdError::Digit { found: c }),
        };
        value.checked_mul(36).and_then(|v| v.checked_add(digit)).ok_or(ParseIdError::Overflow)
    })
}

/// The range of 128-bit ids whose text starts with `prefix`; `None` if there are none. Ids sort in the same order as
/// text and as numbers, so a prefix corresponds to a range.
pub fn prefix_range(prefix: &str) -> Option<std::ops::RangeInclusive<u128>> {
    if prefix.len() > ID_LEN || !prefix.is_ascii() {
        return None;
    }
    let low = format!("{prefix:0<ID_LEN$}");
    let high = format!("{prefix:z<ID_LEN$}");
    let low = parse_base36(&low).ok()?;
    let high = match parse_base36(&high) {
        Ok(value) => value,
        Err(ParseIdError::Overflow) => u128::MAX,
        Err(_) => return None,
    };
    Some(low..=high)
}

macro_rules! cluster_id {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {$(
        $(#[$doc])*
        ///
        /// 128 random bits; the text form is 25 zero-padded characters of base36.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u128);

        impl $name {
            /// Generates a random id.
            pub fn random(rng: &mut (impl Rng + ?Sized)) -> Self {
                Self(rng.random())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let digits = format_base36(self.0);
                f.pad(std::str::from_utf8(&digits).expect("base36 digits are ASCII"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                parse_base36(text).map(Self)
            }
        }
    )+};
}

cluster_id!(
    /// Id of a cluster.
    ClusterId,
    /// Id of a node. Raft's node id comes from the node's record instead.
    NodeId,
    /// Id of a service.
    ServiceId,
    /// Id of a task: one attempt, which is never restarted.
    TaskId,
    /// Id of a network of the cluster.
    NetworkId,
    /// Id of a secret.
    SecretId,
    /// Id of a config.
    ConfigId,
    /// Id of a document.
    DocumentId,
    /// Id of a volume's record.
    VolumeId,
);

impl TaskId {
    /// The id of a new task: the first from `random` on that gives the task's containers a working host name.
    pub fn for_containers(random: u128) -> Self {
        let mut id = Self(random);
        while !ContainerId::of_task(id, 0).is_host_name() {
            id.0 = id.0.wrapping_add(1);
        }
        id
    }
}

/// Id of a container: 32 bytes, shown as 64 hexadecimal digits as in Docker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ContainerId(pub [u8; 32]);

impl ContainerId {
    /// The id of a task's container. It is not stored: every manager computes it from the task.
    pub fn of_task(task: TaskId, container: usize) -> Self {
        let mut hash = Sha256::new();
        hash.update(task.to_string());
        hash.update([u8::try_from(container).unwrap_or(u8::MAX)]);
        Self(hash.finalize().into())
    }

    /// Generates the id of a plain container.
    pub fn random(rng: &mut (impl Rng + ?Sized)) -> Self {
        loop {
            let id = Self(rng.random());
            if id.is_host_name() {
                return id;
            }
        }
    }

    /// Whether [`Self::short`] works as a host name. One id in 281 begins with twelve decimal digits, which resolvers
    /// take for an invalid address, so the container could not look up its own name.
    fn is_host_name(&self) -> bool {
        self.short().bytes().any(|digit| digit.is_ascii_alphabetic())
    }

    /// The first 12 digits, which Docker prints and uses as the default host name.
    pub fn short(&self) -> String {
        hex::encode(&self.0[..6])
    }

    /// The id of an exec session: 16 random bytes, then the first 16 bytes of the container's id. So every manager can
    /// find the session's node from the id alone.
    pub fn exec(&self, random: [u8; 16]) -> String {
        hex::encode(random) + &hex::encode(&self.0[..16])
    }

    /// The start of the container's id in an exec session's id; `None` if the text is no such id.
    pub fn prefix_of_exec(exec: &str) -> Option<&str> {
        let is_hex = exec.len() == 64 && exec.bytes().all(|b| b.is_ascii_hexdigit() && !b.is_ascii_uppercase());
        is_hex.then(|| &exec[32..])
    }
}

impl fmt::Display for ContainerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ContainerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

impl FromStr for ContainerId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        if text.len() != 64 {
            return Err(ParseIdError::Length { expected: 64, found: text.chars().count() });
        }
        let mut bytes = [0; 32];
        match hex::decode_to_slice(text, &mut bytes) {
            Ok(()) => Ok(Self(bytes)),
            Err(hex::FromHexError::InvalidHexCharacter { c, .. }) => Err(ParseIdError::Digit { found: c }),
            Err(_) => Err(ParseIdError::Length { expected: 64, found: text.len() }),
        }
    }
}

/// An id as a UUID, which some clients parse.
pub fn uuid(id: u128) -> String {
    let hex = format!("{id:032x}");
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// For `#[serde(with)]`: ids as the API shows them.
pub mod texts {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<T: Display, S: Serializer>(ids: &[T], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(ids.iter().map(T::to_string))
    }

    pub fn deserialize<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(from: D) -> Result<Vec<T>, D::Error> {
        Vec::<String>::deserialize(from)?.iter().map(|id| id.parse().map_err(serde::de::Error::custom)).collect()
    }
}

/// The same for one id.
pub mod text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<T: Display, S: Serializer>(id: &T, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub fn deserialize<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The same for one id that may be absent.
pub mod optional_text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Display, S: Serializer>(id: &Option<T>, serializer: S) -> Result<S::Ok, S::Error> {
        id.as_ref().map(T::to_string).serialize(serializer)
    }

    pub fn deserialize<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
        Option::<String>::deserialize(from)?.map(|id| id.parse().map_err(serde::de::Error::custom)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
            #[test]
            fn an_id_is_parsed_from_its_text_and_sorts_like_it(a: u128, b: u128) {
                let a = TaskId(a);
    let b = TaskId(b);
                prop_assert_eq!(a.to_string().parse::<TaskId>().unwrap(), a);
                prop_assert_eq!(a.to_string().cmp(&b.to_string()), a.cmp(&b));
            }

            #[test]
            fn a_prefix_corresponds_to_the_range_of_its_ids(id: u128, len in 0usize..=ID_LEN, other: u128) {
                let text = TaskId(id).to_string();
                let range = prefix_range(&text[..len]).unwrap();
                prop_assert!(range.contains(&id));
                let matches = TaskId(other).to_string().starts_with(&text[..len]);
                prop_assert_eq!(range.contains(&other), matches);
            }

            #[test]
            fn arbitrary_text_never_panics(text in ".{0,70}") {
                let _ = text.parse::<TaskId>();
                let _ = text.parse::<ContainerId>();
                let _ = ContainerId::prefix_of_exec(&text);
                let _ = prefix_range(&text);
            }
        }

    #[test]
    fn an_exec_id_contains_the_start_of_its_containers_id() {
        let container = ContainerId::of_task(TaskId(7), 0);
        let exec = container.exec([0xab; 16]);
        assert!(container.to_string().starts_with(ContainerId::prefix_of_exec(&exec).unwrap()));
        assert!(exec.parse::<ContainerId>().is_ok(), "64 digits, as Docker's");
        assert_eq!(ContainerId::prefix_of_exec(&exec.to_uppercase()), None);
    }

    /// Docker avoids such ids too (moby issue 3869). About 18 of 5,000 random ids would be numbers.
    #[test]
    fn the_host_name_of_a_new_container_is_never_a_number() {
        let is_number = |id: ContainerId| id.short().parse::<u64>().is_ok();
        assert!((0..5000).any(|number| is_number(ContainerId::of_task(TaskId(number), 0))));
        for number in 0..5000 {
            assert!(!is_number(ContainerId::of_task(TaskId::for_containers(number), 0)));
            assert!(!is_number(ContainerId::random(&mut rand::rng())));
        }
    }

    #[test]
    fn the_largest_value_fits_and_the_next_one_overflows() {
        assert_eq!(TaskId(u128::MAX).to_string().parse(), Ok(TaskId(u128::MAX)));
        assert_eq!("z".repeat(ID_LEN).parse::<TaskId>(), Err(ParseIdError::Overflow));
    }
}
