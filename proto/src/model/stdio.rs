//! The standard streams of a container.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The streams to which the client that creates a container attaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AttachedStreams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

/// The records of containers have it as an array.
impl Serialize for AttachedStreams {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.stdin, &self.stdout, &self.stderr).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for AttachedStreams {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (stdin, stdout, stderr) = Deserialize::deserialize(deserializer)?;
        Ok(Self { stdin, stdout, stderr })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_stored_as_an_array() {
        let streams = AttachedStreams { stdin: true, stdout: false, stderr: false };
        assert_eq!(serde_json::to_string(&streams).unwrap(), "[true,false,false]");
        assert_eq!(serde_json::from_str::<AttachedStreams>("[true,false,false]").unwrap(), streams);
    }
}
