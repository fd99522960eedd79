//! Where a deployment from git gets the variables that its repository does not have in the clear.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use skep_core::view::View;
use skep_manifest::Disk;
use skep_manifest::compose::dotenv::MAX_BYTES;
use skep_manifest::reader::VariableFile;
use skep_proto::model::document::records::SealingKey;
use skep_proto::model::document::{Kind, Unreadable};

use super::age::{self, AgeError, Encrypted};

/// A stack's variables and its private key. The leader hands it to the process that reads a commit. No API returns the key.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Vault {
    pub variables: BTreeMap<String, String>,
    identity: Option<[u8; 32]>,
}

impl std::fmt::Debug for Vault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Vault({} variables)", self.variables.len())
    }
}

impl Vault {
    /// # Errors
    /// When the stack's document cannot be read. Without the cluster's key only encrypted files fail.
    pub fn of(state: &View, stack: &str) -> Result<Self, Unreadable> {
        let key = state.document(&Kind::SealingKey.path("", super::KEY)).and_then(|key| key.read::<SealingKey>().ok());
        Ok(Self {
            variables: state.stack(stack)?.variables.into_iter().map(|(name, value)| (name, value.0)).collect(),
            identity: key.map(|key| super::identity(&key, &super::key_owner(state, stack))),
        })
    }

    /// The text with `${NAME}` in place of each variable's value.
    pub fn concealed(&self, text: &str) -> String {
        skep_proto::model::stack::variables::concealed(text, &self.variables)
    }

    /// Reads a file of variables, which may be encrypted. `FILE.age` stands in for a missing `FILE`.
    ///
    /// # Errors
    /// Those of the disk, and for a file that is damaged or for another key.
    pub fn read(&self, disk: &dyn Disk, path: &Path, project: &Path) -> io::Result<VariableFile> {
        let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        let (content, is_stand_in) = match disk.read(path, MAX_BYTES) {
            Err(missing) if is_missing(&missing) => match disk.read(&path.with_added_extension("age"), MAX_BYTES) {
                Err(error) if is_missing(&error) => return Err(missing),
                content => (content?, true),
            },
            content => (content?, false),
        };
        if !age::is_age(&content) {
            return Ok(VariableFile { content, is_secret: false });
        }
        let open = |file: Encrypted| file.decrypt(&self.identity.ok_or(AgeError::NotRecipient)?);
        match Encrypted::parse(&content).and_then(open) {
            Ok(content) => Ok(VariableFile { content, is_secret: true }),
            // It is that of another stack from the same repository.
            Err(AgeError::NotRecipient)
                if is_stand_in && path == project.join(".env") && !self.variables.is_empty() =>
            {
                Ok(VariableFile::default())
            }
            Err(AgeError::Encoding(why)) => Err(io::Error::other(why)),
            Err(why) => Err(io::Error::other(format!("{why}: write it again with `skep secret encrypt`"))),
        }
    }
}
