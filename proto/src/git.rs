//! Addresses of git repositories, as build contexts and `ADD` name them (Dockerfile reference, "Adding files from a Git
//! repository"): `https://example.com/app.git#main:docker`.

/// A repository, and what to take of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GitAddress {
    pub scheme: GitScheme,
    /// `user` or `user:password`; empty for none.
    pub login: String,
    /// A name, or an address without brackets.
    pub host: String,
    pub port: Option<u16>,
    /// Begins with a slash, except after `git@HOST:`, where it is relative to the user's directory.
    pub path: String,
    /// A branch, a tag, another reference or a commit; empty for the default branch.
    pub reference: String,
    /// The folder that counts; empty for all of it.
    pub folder: String,
    /// The commit that `reference` must be; empty for any.
    pub commit: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GitScheme {
    Https,
    Http,
    Ssh,
    Git,
}

impl GitScheme {
    const ALL: [(&str, Self); 4] =
        [("https://", Self::Https), ("http://", Self::Http), ("ssh://", Self::Ssh), ("git://", Self::Git)];

    /// The port of addresses that name none.
    pub fn port(self) -> u16 {
        match self {
            Self::Https => 443,
            Self::Http => 80,
            Self::Ssh => 22,
            Self::Git => 9418,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GitAddressError {
    #[error("write git@HOST:PATH")]
    NoPath,
    #[error("{port:?} is no port")]
    Port { port: String },
    #[error("the option {option:?} is not supported: use ref, branch, tag, subdir or commit")]
    UnknownOption { option: String },
    #[error("{host:?} is no host")]
    Host { host: String },
    #[error("its path is not valid")]
    Path,
    #[error("{reference:?} is no branch, tag or commit")]
    Reference { reference: String },
    #[error("the folder {folder:?} leads out of it")]
    Folder { folder: String },
    #[error("{commit:?} is no commit")]
    Commit { commit: String },
    #[error("only https, http, ssh and git are allowed")]
    Scheme,
}

impl GitAddress {
    /// Whether an address means a repository. Web addresses do if their path ends in `.git`.
    pub fn is_git(address: &str) -> bool {
        let path = address.split(['#', '?']).next().unwrap_or_default();
        let is_web = path.starts_with("http://") || path.starts_with("https://");
        ["git@", "git://", "ssh://", "github.com/"].iter().any(|start| address.starts_with(start))
            || (is_web && path.ends_with(".git"))
    }

    /// Whether it has one of the schemes, or the form `USER@HOST:PATH`.
    pub fn is_remote(address: &str) -> bool {
        GitScheme::ALL.iter().any(|(start, _)| address.starts_with(start))
            || (!address.contains("://") && address.split_once(':').is_some_and(|(host, _)| host.contains('@')))
    }

    /// Reads an address for which [`Self::is_git`] holds.
    ///
    /// # Errors
    /// The sentence that says what is wrong. It does not repeat the address, which may have a password.
    pub fn parse(address: &str) -> Result<Self, GitAddressError> {
        let (place, fragment) = address.split_once('#').unwrap_or((address, ""));
        let (place, query) = place.split_once('?').unwrap_or((place, ""));
        let (scheme, authority, path) = match GitScheme::ALL.iter().find(|(start, _)| place.starts_with(start)) {
            Some((start, scheme)) => {
                let rest = &place[start.len()..];
                let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                (*scheme, authority, path)
            }
            None if place.starts_with("github.com/") => (GitScheme::Https, "github.com", &place["github.com".len()..]),
            None => {
                let (authority, path) = place.split_once(':').ok_or(GitAddressError::NoPath)?;
                (GitScheme::Ssh, authority, path)
            }
        };
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (host, port) = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((host, port)) => (host, port.strip_prefix(':')),
            None => host.split_once(':').map_or((host, None), |(host, port)| (host, Some(port))),
        };
        let port =
            port.map(|port| port.parse().map_err(|_| GitAddressError::Port { port: port.to_owned() })).transpose()?;
        let (reference, folder) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut address = Self {
            scheme,
            login: login.into(),
            host: host.into(),
            port,
            path: path.into(),
            reference: reference.into(),
            folder: folder.into(),
            commit: String::new(),
        };
        for (key, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            match key {
                "ref" => address.reference = value.into(),
                "branch" => address.reference = format!("refs/heads/{value}"),
                "tag" => address.reference = format!("refs/tags/{value}"),
                "subdir" => address.folder = value.into(),
                "commit" | "checksum" => address.commit = value.into(),
                other => {
                    return Err(GitAddressError::UnknownOption { option: other.to_owned() });
                }
            }
        }
        address.check()?;
        Ok(address)
    }

    fn check(&self) -> Result<(), GitAddressError> {
        let is_host = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
        if self.host.is_empty() || self.host.starts_with('-') || !self.host.chars().all(is_host) {
            return Err(GitAddressError::Host { host: self.host.clone() });
        }
        let is_odd = |text: &str| text.starts_with('-') || text.chars().any(|c| c.is_control() || c == ' ');
        if is_odd(&self.path) || is_odd(&self.login) || self.path.trim_matches('/').is_empty() {
            return Err(GitAddressError::Path);
        }
        let reference = &self.reference;
        if is_odd(reference) || reference.contains("..") || reference.contains(['~', '^', ':', '?', '*', '[', '\\']) {
            return Err(GitAddressError::Reference { reference: reference.clone() });
        }
        if self.folder.split('/').any(|part| part == "..") {
            return Err(GitAddressError::Folder { folder: self.folder.clone() });
        }
        if !self.commit.chars().all(|c| c.is_ascii_hexdigit()) {
            return Err(GitAddressError::Commit { commit: self.commit.clone() });
        }
        Ok(())
    }

    /// `USER@HOST` for ssh.
    pub fn ssh_destination(&self) -> String {
        format!("{}@{}", self.ssh_user(), self.host)
    }

    /// The address for git. Only the form without a scheme has a path from the user's directory (git-clone(1)).
    pub fn ssh_remote(&self) -> String {
        if self.port.is_none() && !self.path.starts_with('/') {
            return format!("{}:{}", self.ssh_destination(), self.path);
        }
        self.to_string().replacen("ssh://", &format!("ssh://{}@", self.ssh_user()), 1)
    }

    fn ssh_user(&self) -> &str {
        if self.login.is_empty() { "git" } else { &self.login }
    }

    /// The repository that a submodule names, which may be relative to this one.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn submodule(&self, url: &str, commit: &str) -> Result<Self, GitAddressError> {
        let mut found = if url.starts_with("./") || url.starts_with("../") {
            let mut parts: Vec<&str> = self.path.trim_end_matches('/').split('/').collect();
            for part in url.split('/') {
                match part {
                    "" | "." => {}
                    ".." => drop(parts.pop()),
                    part => parts.push(part),
                }
            }
            Self { path: parts.join("/"), ..self.clone() }
        } else if Self::is_remote(url) {
            Self::parse(url)?
        } else {
            return Err(GitAddressError::Scheme);
        };
        found.reference = commit.into();
        found.folder.clear();
        found.commit = commit.into();
        found.check()?;
        Ok(found)
    }
}

/// Without the login.
impl std::fmt::Display for GitAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scheme = GitScheme::ALL.iter().find(|(_, scheme)| *scheme == self.scheme).map_or("", |(start, _)| start);
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        let slash = if self.path.starts_with('/') { "" } else { "/" };
        write!(f, "{scheme}{host}{port}{slash}{}", self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(address: &str) -> Result<(String, String, String), String> {
        assert!(GitAddress::is_git(address), "{address}");
        GitAddress::parse(address)
            .map(|git| (git.to_string(), git.reference, git.folder))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn all_forms_of_addresses_are_read() {
        for (address, expected) in [
            ("https://example.com/a/b.git", ("https://example.com/a/b.git", "", "")),
            (
                "https://u:p@example.com:8443/b.git#v1:docker/web",
                ("https://example.com:8443/b.git", "v1", "docker/web"),
            ),
            ("https://example.com/b.git#:web", ("https://example.com/b.git", "", "web")),
            ("https://example.com/b.git?branch=x/y&subdir=web", ("https://example.com/b.git", "refs/heads/x/y", "web")),
            ("git@example.com:a/b.git#refs/pull/7/head", ("ssh://example.com/a/b.git", "refs/pull/7/head", "")),
            ("ssh://git@[2001:db8::1]:2222/b", ("ssh://[2001:db8::1]:2222/b", "", "")),
            ("github.com/a/b", ("https://github.com/a/b", "", "")),
        ] {
            let (url, reference, folder) = expected;
            assert_eq!(read(address), Ok((url.to_owned(), reference.to_owned(), folder.to_owned())), "{address}");
        }
        assert!(!GitAddress::is_git("https://example.com/a.tar.gz") && !GitAddress::is_git("a.git"));
    }

    #[test]
    fn what_git_could_take_for_an_option_or_a_path_outside_is_refused() {
        for (address, expected) in [
            ("ssh://-oProxyCommand=x/a", "is no host"),
            ("git@-x:a", "is no host"),
            ("git@example.com:-a", "path"),
            ("https://example.com/a.git#--upload-pack=x", "no branch"),
            ("https://example.com/a.git#a..b", "no branch"),
            ("https://example.com/a.git#main:../x", "leads out"),
            ("https://example.com:x/a.git", "is no port"),
            ("https://example.com/a.git?depth=1", "\"depth\" is not supported"),
        ] {
            let error = read(address).unwrap_err();
            assert!(error.contains(expected), "{address}: {error}");
        }
    }

    #[test]
    fn a_path_from_the_directory_of_the_user_stays_relative() {
        for address in ["git@example.com:shop.git", "ci@example.com:~ann/a", "ssh://ci@example.com:2222/srv/a"] {
            assert_eq!(GitAddress::parse(address).unwrap().ssh_remote(), address);
        }
        let module = GitAddress::parse("ci@example.com:shop.git").unwrap().submodule("../lib.git", "ab12").unwrap();
        assert_eq!(module.ssh_remote(), "ci@example.com:lib.git");
    }

    #[test]
    fn submodules_are_found_beside_their_repository() {
        let git = GitAddress::parse("https://u:p@example.com/team/app.git#main:web").unwrap();
        let near = git.submodule("../lib.git", "ab12").unwrap();
        assert_eq!((near.to_string().as_str(), &near.login[..]), ("https://example.com/team/lib.git", "u:p"));
        assert_eq!((near.reference.as_str(), near.folder.as_str()), ("ab12", ""));
        assert_eq!(git.submodule("https://other.example/x", "ab12").unwrap().login, "");
        for wrong in ["/etc", "file:///etc", "ext::sh -c x", "host:path"] {
            assert!(git.submodule(wrong, "ab12").is_err(), "{wrong}");
        }
    }
}
