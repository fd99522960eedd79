//! Secrets that are encrypted for a repository. Each stack has its own key, which follows from one key of the cluster, and
//! only an apply of that stack opens them.

mod age;
#[cfg(test)]
mod tests;
mod variables;

use age::{AgeError, Encrypted};
use serde::{Deserialize, Serialize};
use skep_manifest::reader::is_stack_name;
use skep_operations::documents::change;
use skep_proto::model::FileKind;
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::SealingKey;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::previews;

use crate::{Request, StackError};
use skep_control::Documents;
use skep_core::view::View;
use skep_proto::ControlError;
pub use variables::Vault;

/// The name of the cluster's key.
const KEY: &str = "age";
/// The stanza that names the stack. Without it, a file for another key may be meant for the container.
const NOTE: &str = "skep-stack";

/// The public key of a stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    pub stack: String,
    /// For `age --recipient`.
    pub recipient: String,
    key: [u8; 32],
}

impl Recipient {
    fn new(stack: &str, identity: &age::Key) -> Self {
        let key = age::public_key(identity);
        Self { stack: stack.to_owned(), recipient: age::recipient(&key), key }
    }

    /// # Errors
    /// If the key is not valid.
    pub fn encrypt(&self, plain: &[u8]) -> std::io::Result<String> {
        age::encrypt(plain, &self.key, NOTE, &self.stack)
    }
}

pub fn is_encrypted(content: &[u8]) -> bool {
    age::is_age(content)
}

/// Creates the cluster's key on first use.
///
/// # Errors
/// For an invalid name, and when the key cannot be read or stored.
pub async fn recipient(control: &dyn Documents, stack: &str) -> Result<Recipient, StackError> {
    if !is_stack_name(stack) {
        return Err(StackError::Invalid(format!("{stack:?} is not a valid name of a stack")));
    }
    let new = || SealingKey { key: Confidential(hex::encode(rand::random::<[u8; 32]>())) };
    let key = change(control, ("", KEY), |stored| Ok::<_, ControlError>(stored.unwrap_or_else(new))).await?;
    let owner = key_owner(&control.state(), stack);
    Ok(Recipient::new(&owner, &identity(&key, &owner)))
}

/// The stack whose key opens the files. All previews of a project have the same files, and so share a key.
fn key_owner(state: &View, stack: &str) -> String {
    match (previews::project_of(stack), state.preview(stack)) {
        (Some(project), Ok(Some(_))) => format!("{project}-{}", previews::FILES),
        _ => stack.to_owned(),
    }
}

fn identity(key: &SealingKey, stack: &str) -> age::Key {
    age::derive(key.key.0.as_bytes(), stack.as_bytes(), b"skep stack")
}

/// Replaces the encrypted secrets of a request by their content. Returns refusals for those that stay encrypted.
pub(crate) fn open(request: &mut Request, state: &View) -> Vec<Refusal> {
    let stack = &key_owner(state, &request.wanted.name);
    let key = state.document(&Kind::SealingKey.path("", KEY)).map(|stored| stored.read::<SealingKey>());
    let mut refusals = Vec::new();
    let files = request.wanted.files.iter().zip(&mut request.contents);
    for (file, content) in files.filter_map(|(file, content)| Some((file, &mut content.as_mut()?.data.0))) {
        if !age::is_age(content) {
            let is_own =
                |inner: Encrypted| matches!(&key, Some(Ok(key)) if inner.decrypt(&identity(key, stack)).is_ok());
            if file.kind == FileKind::Secret && age::embedded(content).is_some_and(is_own) {
                let message = format!("the secret {} stays encrypted: remove the text around its markers", file.key);
                refusals.push(Refusal { about: file.name.clone(), message });
            }
            continue;
        }
        let parsed = Encrypted::parse(content);
        let meant = parsed.as_ref().ok().and_then(|file| file.note(NOTE));
        let plain = parsed.and_then(|parsed| match &key {
            Some(Ok(key)) => parsed.decrypt(&identity(key, stack)),
            Some(Err(_)) | None => Err(AgeError::NotRecipient),
        });
        let why = match (plain, meant, file.kind) {
            (Ok(plain), _, FileKind::Secret) => {
                *content = plain;
                continue;
            }
            (Err(_), None, FileKind::Config) => continue,
            (_, _, FileKind::Config) => {
                "it is a config, whose content viewers can read: declare it as a secret".to_owned()
            }
            (Err(why @ (AgeError::Damaged | AgeError::Encoding(_))), _, FileKind::Secret) => why.to_string(),
            (Err(AgeError::NotRecipient), meant, FileKind::Secret) => match (&key, meant) {
                (Some(Err(unreadable)), _) => unreadable.to_string(),
                (_, Some(other)) if other != *stack => format!("it is for the stack {other}"),
                (_, Some(_)) => "it is for another cluster, or its header is damaged".to_owned(),
                (_, None) => {
                    "it is for another key, and would stay encrypted; declare it as a config if the container opens it"
                        .to_owned()
                }
            },
        };
        let message =
            format!("the encrypted file of {} is not opened: {why} (`skep secret encrypt --stack {stack}`)", file.key);
        refusals.push(Refusal { about: file.name.clone(), message });
    }
    refusals
}
