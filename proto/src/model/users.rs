//! The users of a route with basic authentication, in the format of Apache's `htpasswd`.

use std::collections::BTreeMap;

/// Each doubles the time that a request with a wrong password can take.
const MAX_BCRYPT_COST: u32 = 12;

/// The default admits nobody.
#[derive(Clone, Default)]
pub struct Users(pub BTreeMap<String, PasswordHash>);

#[derive(Clone)]
pub enum PasswordHash {
    /// The whole text.
    Bcrypt(String),
    Apr1 {
        salt: String,
        digest: String,
    },
    /// In base 64.
    Sha1(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UsersError {
    #[error(
        "line {line} is not NAME:HASH with MD5, SHA-1, or bcrypt up to the cost {MAX_BCRYPT_COST}: write it with \
         htpasswd -nB NAME"
    )]
    InvalidLine { line: usize },
}

impl Users {
    /// # Errors
    /// The number of the invalid line, without its content.
    pub fn read(text: &str) -> Result<Self, UsersError> {
        let lines =
            text.lines().map(str::trim).enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let users = lines.map(|(at, line)| {
            let user = line.split_once(':').and_then(|(name, hash)| Some((name.to_owned(), PasswordHash::read(hash)?)));
            user.ok_or(UsersError::InvalidLine { line: at + 1 })
        });
        users.collect::<Result<_, _>>().map(Self)
    }
}

impl PasswordHash {
    fn read(text: &str) -> Option<Self> {
        match text.split('$').collect::<Vec<_>>()[..] {
            ["", "2a" | "2b" | "2y", cost, _] if text.len() == 60 => {
                (4..=MAX_BCRYPT_COST).contains(&cost.parse().ok()?).then(|| Self::Bcrypt(text.into()))
            }
            ["", "apr1", salt, digest] if salt.len() <= 8 && digest.len() == 22 => {
                Some(Self::Apr1 { salt: salt.into(), digest: digest.into() })
            }
            _ => text.strip_prefix("{SHA}").filter(|digest| digest.len() == 28).map(|digest| Self::Sha1(digest.into())),
        }
    }
}
