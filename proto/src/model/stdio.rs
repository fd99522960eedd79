//! The standard streams of a container, and its terminal.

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

/// In characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TerminalSize {
    pub height: u16,
    pub width: u16,
}

/// `ConsoleSize` of the Engine API.
impl From<[u16; 2]> for TerminalSize {
    fn from([height, width]: [u16; 2]) -> Self {
        Self { height, width }
    }
}

/// The records of containers and the Engine API have it as an array.
impl Serialize for TerminalSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.height, &self.width).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TerminalSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (height, width) = Deserialize::deserialize(deserializer)?;
        Ok(Self { height, width })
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

    #[test]
    fn a_size_is_stored_as_an_array_with_the_height_first() {
        let size = TerminalSize { height: 24, width: 80 };
        assert_eq!(serde_json::to_string(&size).unwrap(), "[24,80]");
        assert_eq!(serde_json::from_str::<TerminalSize>("[24,80]").unwrap(), size);
    }
}
