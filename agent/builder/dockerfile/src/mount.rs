//! `RUN --mount` (Dockerfile reference, "RUN --mount").

use skep_proto::units::parse_size;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum MountType {
    #[default]
    Bind,
    Cache,
    Tmpfs,
    Secret,
    Ssh,
}

/// How builds share a cache mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Sharing {
    #[default]
    Shared,
    /// Each build has its own while another one uses it.
    Private,
    /// Builds wait for each other.
    Locked,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Mount {
    pub kind: MountType,
    /// Path in the container; empty for the default of secrets and SSH agents.
    pub target: String,
    /// Path in `from`.
    pub source: String,
    /// Stage or image; empty for the context.
    pub from: String,
    /// Of the secret, the SSH agent or the cache.
    pub id: String,
    /// Variable that has the secret's value.
    pub env: String,
    pub is_writable: bool,
    pub sharing: Sharing,
    pub is_required: bool,
    pub uid: u32,
    pub gid: u32,
    /// `None` for the default of the kind.
    pub mode: Option<u32>,
    /// Bytes of a tmpfs; 0 for no limit.
    pub size: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MountError {
    #[error("invalid value {value:?} for mount option {key}")]
    InvalidValue { key: String, value: String },
    #[error("mount option {key} needs a value")]
    NoValue { key: String },
    #[error("unexpected key '{key}' in '{field}'")]
    UnknownKey { key: String, field: String },
    #[error("a secret needs an id or a target")]
    NoSecretId,
    #[error("a mount of this type needs a target")]
    NoTarget,
    #[error("unsupported mount type {word:?}: use bind, cache, tmpfs, secret or ssh")]
    UnknownType { word: String },
}

impl Mount {
    /// Reads the value of the option, in which variables are replaced already.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, MountError> {
        let mut mount = Self::default();
        let mut is_writable = None;
        for field in fields(text) {
            let (key, value) = field.split_once('=').map_or((&field[..], None), |(key, value)| (key, Some(value)));
            let key = key.to_ascii_lowercase();
            let wrong = || MountError::InvalidValue { key: key.clone(), value: value.unwrap_or_default().to_owned() };
            let number = |radix| u32::from_str_radix(value.unwrap_or_default(), radix).map_err(|_| wrong());
            let flag = || match value {
                None | Some("true" | "1") => Ok(true),
                Some("false" | "0") => Ok(false),
                Some(_) => Err(wrong()),
            };
            let given = || value.map(str::to_owned).ok_or_else(|| MountError::NoValue { key: key.clone() });
            match key.as_str() {
                "type" => mount.kind = kind(value.unwrap_or_default())?,
                "target" | "dst" | "destination" => mount.target = given()?,
                "source" | "src" => mount.source = given()?,
                "from" => mount.from = given()?,
                "id" => mount.id = given()?,
                "env" => mount.env = given()?,
                "readonly" | "ro" => is_writable = Some(!flag()?),
                "readwrite" | "rw" => is_writable = Some(flag()?),
                "required" => mount.is_required = flag()?,
                "sharing" => {
                    mount.sharing = match value {
                        Some("shared") => Sharing::Shared,
                        Some("private") => Sharing::Private,
                        Some("locked") => Sharing::Locked,
                        _ => return Err(wrong()),
                    }
                }
                "uid" => mount.uid = number(10)?,
                "gid" => mount.gid = number(10)?,
                "mode" => mount.mode = Some(number(8)? & 0o7777),
                "size" => mount.size = parse_size(value.unwrap_or_default()).ok_or_else(wrong)?,
                _ => return Err(MountError::UnknownKey { key: key.clone(), field: field.clone() }),
            }
        }
        mount.is_writable = is_writable.unwrap_or(matches!(mount.kind, MountType::Cache | MountType::Tmpfs));
        mount.check()?;
        Ok(mount)
    }

    fn check(&mut self) -> Result<(), MountError> {
        match self.kind {
            MountType::Secret if self.id.is_empty() => {
                // The last part of the path names the secret.
                let name = if self.source.is_empty() { &self.target } else { &self.source };
                name.rsplit('/').next().unwrap_or_default().clone_into(&mut self.id);
                if self.id.is_empty() {
                    return Err(MountError::NoSecretId);
                }
            }
            MountType::Bind | MountType::Cache | MountType::Tmpfs if self.target.is_empty() => {
                return Err(MountError::NoTarget);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Splits at commas, as a line of CSV: a field in quotes may have some.
fn fields(text: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut is_quoted = false;
    for c in text.chars() {
        match c {
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(String::new()),
            c => fields.last_mut().expect("it begins with one field").push(c),
        }
    }
    fields.retain(|field| !field.is_empty());
    fields
}

fn kind(word: &str) -> Result<MountType, MountError> {
    Ok(match word {
        "bind" => MountType::Bind,
        "cache" => MountType::Cache,
        "tmpfs" => MountType::Tmpfs,
        "secret" => MountType::Secret,
        "ssh" => MountType::Ssh,
        _ => return Err(MountError::UnknownType { word: word.to_owned() }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_have_the_defaults_of_their_type() {
        let cache = Mount::parse("type=cache,target=/root/.cache,sharing=locked,mode=0700").unwrap();
        let expected = Mount {
            kind: MountType::Cache,
            target: "/root/.cache".into(),
            is_writable: true,
            sharing: Sharing::Locked,
            mode: Some(0o700),
            ..Mount::default()
        };
        assert_eq!(cache, expected);
        let bind = Mount::parse("target=/src,from=build,source=/out").unwrap();
        assert_eq!((bind.kind, bind.is_writable, bind.from.as_str()), (MountType::Bind, false, "build"));
        let secret = Mount::parse("type=secret,target=/root/.aws/credentials,required").unwrap();
        assert_eq!((secret.id.as_str(), secret.is_required), ("credentials", true));
        assert_eq!(Mount::parse("type=tmpfs,target=/t,size=64m").unwrap().size, 64 << 20);
    }

    #[test]
    fn what_is_wrong_with_a_mount_is_named() {
        for (text, expected) in [
            ("type=disk,target=/a", "unsupported mount type \"disk\""),
            ("type=cache", "needs a target"),
            ("type=secret", "needs an id"),
            ("type=cache,target=/a,colour=red", "unexpected key 'colour'"),
            ("type=cache,target=/a,uid=x", "invalid value \"x\" for mount option uid"),
        ] {
            assert!(Mount::parse(text).unwrap_err().to_string().contains(expected), "{text}");
        }
    }
}
