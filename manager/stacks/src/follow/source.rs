//! Reads what `skep stack follow` asks for.

use std::path::{Component, Path};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::git::{GitAddress, GitScheme};
use skep_proto::model::follow::{ApplyFlags, Forge, Source};
use skep_proto::model::repository::Confidential;

use crate::settings::SettingsChange;

/// Hosts of repositories limit their requests.
pub const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_FILES: usize = 100;

/// It holds a password, and so has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FollowRequest {
    /// It may have a user and a password.
    pub url: String,
    pub branch: String,
    pub files: Vec<String>,
    /// Seconds; 0 for the webhook alone.
    pub interval: u64,
    pub is_admin: bool,
    /// A password or token for HTTPS.
    pub password: String,
    pub certificates: String,
    pub known_hosts: String,
    /// A private key in place of the deploy key.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ssh_key: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_build: bool,
    /// As [`Source::environment`]. Once it is set, it stays.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub environment: String,
    /// As [`Source::forge`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forge: Option<Forge>,
    /// The options that the user did not give, and that stay as they are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<FollowOption>,
    #[serde(skip_serializing_if = "SettingsChange::is_empty")]
    pub settings: SettingsChange,
    /// For the first deployment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flags: Option<ApplyFlags>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FollowOption {
    Url,
    Branch,
    Files,
    Interval,
    Admin,
    Password,
    Certificates,
    SshKey,
    NoBuild,
    Forge,
}

/// The source after a request. Credentials are kept only for the same host, and an admin's rights only for the same
/// repository.
pub(super) fn changed(old: Option<&Source>, request: &FollowRequest) -> Result<Source, String> {
    let new = merged(old, request)?;
    if new.forge.is_some() && new.password.0.is_empty() {
        return Err("--status needs a token that may write statuses: add --password-stdin".to_owned());
    }
    Ok(new)
}

fn merged(old: Option<&Source>, request: &FollowRequest) -> Result<Source, String> {
    let Some(old) = old else { return source(request.clone()) };
    let mut new = if request.keep.contains(&FollowOption::Url) {
        with_options(&old.url, &old.user, request.clone())?
    } else {
        source(request.clone())?
    };
    if new.environment.is_empty() {
        new.environment.clone_from(&old.environment);
    }
    let [before, now] = [old, &new].map(|source| address(source).map_err(|error| error.to_string()));
    let before = before?;
    let now = now?;
    let is_same_host = before.host == now.host && matches!(now.scheme, GitScheme::Https | GitScheme::Ssh);
    // `https://USER@HOST` alone would be read as a token.
    let has_no_password = new.password.0.is_empty() || (new.user.is_empty() && new.password.0 == old.user);
    for option in &request.keep {
        match option {
            FollowOption::Branch => new.branch.clone_from(&old.branch),
            FollowOption::Files => new.files.clone_from(&old.files),
            FollowOption::Interval => new.interval = old.interval,
            FollowOption::NoBuild => new.no_build = old.no_build,
            FollowOption::Admin => new.is_admin = old.is_admin && new.url == old.url,
            FollowOption::Password if is_same_host && has_no_password => {
                new.password = old.password.clone();
                if [before.scheme, now.scheme] == [GitScheme::Https; 2] {
                    new.user.clone_from(&old.user);
                }
            }
            FollowOption::Certificates if is_same_host => new.certificates.clone_from(&old.certificates),
            FollowOption::SshKey if is_same_host => new.ssh_key = old.ssh_key.clone(),
            FollowOption::Forge if is_same_host => new.forge = old.forge,
            FollowOption::Url
            | FollowOption::Forge
            | FollowOption::Password
            | FollowOption::Certificates
            | FollowOption::SshKey => {}
        }
    }
    Ok(new)
}

pub(super) fn source(request: FollowRequest) -> Result<Source, String> {
    let url = request.url.clone();
    if !(GitAddress::is_remote(&url) || url.starts_with("github.com/")) || url.contains(['#', '?']) {
        return Err("the address must be https://HOST/PATH or git@HOST:PATH; name a branch with --branch".to_owned());
    }
    let parsed = GitAddress::parse(&url).map_err(|why| format!("the address cannot be used: {why}"))?;
    let (user, own) = parsed.login.split_once(':').unwrap_or((&parsed.login, ""));
    let decoded = |text: &str| skep_proto::percent::decode(text).unwrap_or_else(|| text.to_owned());
    let password = if request.password.is_empty() { decoded(own) } else { request.password.clone() };
    // A token in place of the user is a password too.
    let (user, password) = match (parsed.scheme, password.is_empty()) {
        (GitScheme::Https, true) => (String::new(), decoded(user)),
        _ => (decoded(user), password),
    };
    let login = if parsed.login.is_empty() { String::new() } else { format!("{}@", parsed.login) };
    with_options(&url.replacen(&login, "", 1), &user, FollowRequest { password, ..request })
}

/// `url` has no login.
fn with_options(url: &str, user: &str, request: FollowRequest) -> Result<Source, String> {
    let FollowRequest {
        branch,
        files,
        interval,
        is_admin,
        password,
        certificates,
        ssh_key,
        no_build,
        environment,
        forge,
        ..
    } = request;
    // Beside SSH it is for submodules and Git LFS.
    let parse = || GitAddress::parse(url).map_err(|error| error.to_string());
    if !password.is_empty() && !matches!(parse()?.scheme, GitScheme::Https | GitScheme::Ssh) {
        return Err("a password or token is sent only over https://".to_owned());
    }
    if !ssh_key.is_empty() && !ssh_key.contains("PRIVATE KEY-----") {
        return Err("--ssh-key needs the private key, without a passphrase".to_owned());
    }
    if interval > 0 && interval < MIN_INTERVAL.as_secs() {
        return Err(format!(
            "the interval must be at least {}s, or 0s to rely on the webhook alone",
            MIN_INTERVAL.as_secs()
        ));
    }
    let is_inside = |file: &&String| {
        !file.is_empty()
            && Path::new(file).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
    };
    if let Some(file) = files.iter().find(|file| !is_inside(file) || *file == "-") {
        return Err(format!("--file {file}: write a path from the root of the repository"));
    }
    if files.len() > MAX_FILES {
        return Err(format!("at most {MAX_FILES} files are applied: name their directory"));
    }
    let url = url.into();
    let user = user.into();
    let password = Confidential(password);
    let ssh_key = Confidential(ssh_key);
    let source = Source {
        url,
        user,
        branch,
        files,
        interval,
        is_admin,
        password,
        certificates,
        ssh_key,
        no_build,
        environment,
        forge,
    };
    address(&source).map(|_| source).map_err(|error| error.to_string())
}

#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error("{0:?} is no branch")]
    Branch(String),
    #[error("the name of its user is not valid")]
    User,
    #[error(transparent)]
    Url(#[from] skep_proto::git::GitAddressError),
}

/// The branch of a source. For SSH it has the user; a password is not part of it.
///
/// # Errors
/// What is wrong with the address or the branch.
pub fn address(source: &Source) -> Result<GitAddress, AddressError> {
    if source.branch.contains(['#', '&', '?', '=']) {
        return Err(AddressError::Branch(source.branch.clone()));
    }
    let branch = if source.branch.is_empty() { String::new() } else { format!("?branch={}", source.branch) };
    let address = GitAddress::parse(&format!("{}{branch}", source.url))?;
    let is_user = source.user.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    match address.scheme {
        GitScheme::Ssh if !is_user || source.user.starts_with('-') => Err(AddressError::User),
        GitScheme::Ssh => Ok(GitAddress { login: source.user.clone(), ..address }),
        GitScheme::Https | GitScheme::Http | GitScheme::Git => Ok(address),
    }
}
