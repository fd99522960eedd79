//! Replaces the pointers of Git LFS in a checkout by their content (git-lfs `docs/spec.md`, `docs/api/batch.md` and
//! `docs/api/server-discovery.md`). The program `git-lfs` would connect to wherever the repository points.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::future::try_join_all;
use reqwest::Response;
use serde::{Deserialize, Serialize};
use skep_proto::digest::{Digest, Hasher};
use skep_proto::git::{GitAddress, GitScheme};
use tokio::io::AsyncWriteExt;

use super::git::Fetch;
use super::git_command::{Git, GitError, MAX_OUTPUT};
use crate::web::{self, WebError};

const VERSION: &str = "version https://git-lfs.github.com/spec/v1";
const MEDIA_TYPE: &str = "application/vnd.git-lfs+json";
/// A pointer is smaller than this.
const POINTER_BYTES: u64 = 1024;
/// Objects in one request, and downloads at a time: the defaults of git-lfs.
const BATCH: usize = 100;
const PARALLEL: usize = 8;

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Pointer {
    oid: String,
    size: u64,
}

struct File {
    /// In the repository.
    name: String,
    path: PathBuf,
    pointer: Pointer,
}

/// An address, and the headers that open it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Link {
    href: String,
    header: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct Batch {
    objects: Vec<Object>,
}

#[derive(Deserialize)]
struct Object {
    oid: String,
    actions: Option<Actions>,
}

#[derive(Deserialize)]
struct Actions {
    download: Option<Link>,
}

struct Server<'a> {
    fetch: &'a Fetch<'a>,
    endpoint: Link,
}

pub(super) async fn fetch(fetch: &Fetch<'_>, git: &Git, address: &GitAddress, tree: &Path) -> Result<(), GitError> {
    let files = pointers(git, tree).await?;
    if files.is_empty() {
        return Ok(());
    }
    files.iter().try_for_each(|file| fetch.spend(file.pointer.size))?;
    let server = &Server { fetch, endpoint: endpoint(git, address).await };
    for files in files.chunks(BATCH) {
        let batch = &server.batch(files).await.map_err(|error| files[0].named_in(error))?;
        for files in files.chunks(PARALLEL) {
            let mut downloads = Vec::new();
            for file in files {
                downloads.push(async move { server.download(file, batch).await.map_err(|error| file.named_in(error)) });
            }
            try_join_all(downloads).await?;
        }
    }
    Ok(())
}

/// A file with the attribute that is no pointer was committed with its content.
async fn pointers(git: &Git, tree: &Path) -> Result<Vec<File>, GitError> {
    let tree = tokio::fs::canonicalize(tree).await?;
    let folder = tree.to_string_lossy();
    let list = ["-C", &folder, "--work-tree=.", "--no-literal-pathspecs", "ls-files", "-z", ":(attr:filter=lfs)"];
    let listed = git.run(&list).await?;
    if listed.len() as u64 >= MAX_OUTPUT {
        return Err(GitError::Invalid("it has too many files in Git LFS".to_owned()));
    }
    let mut files = Vec::new();
    for name in listed.split_terminator('\0') {
        let path = tree.join(name);
        let found = tokio::fs::symlink_metadata(&path).await?;
        // Nothing is read or written through a link.
        if found.is_file() && found.len() < POINTER_BYTES && tokio::fs::canonicalize(&path).await? == path {
            let pointer = Pointer::parse(&tokio::fs::read(&path).await?);
            files.extend(pointer.map(|pointer| File { name: name.to_owned(), path, pointer }));
        }
    }
    Ok(files)
}

/// The server that `.lfsconfig` names, else the one that the SSH server names, else the one beside the repository.
async fn endpoint(git: &Git, address: &GitAddress) -> Link {
    if let Ok(url) = git.run(&["config", "--blob", "HEAD:.lfsconfig", "--get", "lfs.url"]).await {
        return Link { href: url.trim().to_owned(), header: None };
    }
    // A shell on the server reads the path.
    let is_plain = address.path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-~+".contains(c));
    let mut link = Link::default();
    if address.scheme == GitScheme::Ssh && is_plain {
        let command = format!("git-lfs-authenticate {} download", address.path);
        // Not every server has the command.
        let answer = git.run(&["over-ssh", &address.ssh_destination(), &command]).await;
        link = answer.ok().and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
    }
    if link.href.is_empty() { Link { href: beside(address), ..link } } else { link }
}

fn beside(address: &GitAddress) -> String {
    let url = match address.scheme {
        GitScheme::Https | GitScheme::Http => address.to_string(),
        GitScheme::Ssh | GitScheme::Git => {
            GitAddress { scheme: GitScheme::Https, port: None, ..address.clone() }.to_string()
        }
    };
    format!("{}.git/info/lfs", url.trim_end_matches('/').trim_end_matches(".git"))
}

impl Server<'_> {
    async fn batch(&self, files: &[File]) -> Result<Batch, GitError> {
        let objects: Vec<_> = files.iter().map(|file| &file.pointer).collect();
        let body = serde_json::json!({"operation": "download", "transfers": ["basic"], "objects": objects});
        let mut headers = self.headers(&self.endpoint);
        headers.extend(["Accept", "Content-Type"].map(|name| (name.to_owned(), MEDIA_TYPE.to_owned())));
        let url = format!("{}/objects/batch", self.endpoint.href.trim_end_matches('/'));
        let mut answer = self.send(&url, headers, Some(body.to_string())).await?;
        let mut json = Vec::new();
        while let Some(part) = next_part(&mut answer).await?
            && (json.len() as u64) < MAX_OUTPUT
        {
            json.extend_from_slice(&part);
        }
        serde_json::from_slice(&json).map_err(|_| GitError::Failed("the server does not speak Git LFS".to_owned()))
    }

    async fn download(&self, file: &File, batch: &Batch) -> Result<(), GitError> {
        let object = batch.objects.iter().find(|object| object.oid == file.pointer.oid);
        let link = object.and_then(|object| object.actions.as_ref()?.download.as_ref());
        let link = link.ok_or_else(|| GitError::Failed("the server lacks it: run `git lfs push --all`".to_owned()))?;
        let mut content = self.send(&link.href, self.headers(link), None).await?;
        let wrong = || GitError::Failed("the server sends another content than the commit names".to_owned());
        let mut out = tokio::fs::File::create(&file.path).await?;
        let mut hasher = Hasher::default();
        let mut left = file.pointer.size;
        while let Some(part) = next_part(&mut content).await? {
            left = left.checked_sub(part.len() as u64).ok_or_else(wrong)?;
            hasher.update(&part);
            out.write_all(&part).await?;
        }
        out.flush().await?;
        if hasher.finish().hex() == file.pointer.oid { Ok(()) } else { Err(wrong()) }
    }

    async fn send(
        &self,
        url: &str,
        headers: BTreeMap<String, String>,
        body: Option<String>,
    ) -> Result<Response, GitError> {
        let answer = self.fetch.web.send(url, headers, body).await.map_err(failed)?;
        if !answer.status().is_success() {
            let host = answer.url().host_str().unwrap_or_default();
            return Err(GitError::Failed(format!("{host} answers with {}", answer.status())));
        }
        Ok(answer)
    }

    /// The link's own, and the repository's login unless it has one. A signed address has its login in the query.
    fn headers(&self, link: &Link) -> BTreeMap<String, String> {
        let mut headers = link.header.clone().unwrap_or_default();
        let has_login =
            link.href.contains('?') || headers.keys().any(|name| name.eq_ignore_ascii_case("authorization"));
        // With a user in it, the HTTP client may find another host in the address than this parser.
        let server = GitAddress::parse(&link.href).ok().filter(|server| server.login.is_empty());
        if !has_login && let Some(login) = server.and_then(|server| self.fetch.authorization(&server)) {
            headers.insert("Authorization".to_owned(), login);
        }
        headers
    }
}

impl File {
    fn named_in(&self, error: GitError) -> GitError {
        error.of_part(format!("the file {} of Git LFS", self.name))
    }
}

impl Pointer {
    fn parse(content: &[u8]) -> Option<Self> {
        let lines = std::str::from_utf8(content).ok()?.strip_prefix(VERSION)?;
        let value = |key: &str| lines.lines().find_map(|line| line.strip_prefix(key));
        Some(Self { oid: Digest::from_hex(value("oid sha256:")?).ok()?.hex(), size: value("size ")?.parse().ok()? })
    }
}

async fn next_part(answer: &mut Response) -> Result<Option<Bytes>, GitError> {
    answer.chunk().await.map_err(|error| failed(web::failed(answer.url(), error)))
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn failed(error: WebError) -> GitError {
    GitError::Failed(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_pointer_is_one() {
        let oid = Digest::of(b"image").hex();
        let text = format!("{VERSION}\noid sha256:{oid}\nsize 5\n");
        assert_eq!(Pointer::parse(text.replace('\n', "\r\n").as_bytes()), Some(Pointer { oid, size: 5 }));
        for other in [&text[1..], &text.replace("size 5", "size -5"), &text.replace("sha256:", "sha256:../"), ""] {
            assert_eq!(Pointer::parse(other.as_bytes()), None, "{other}");
        }
    }

    /// The forms in "Guessing the Server".
    #[test]
    fn the_server_is_beside_the_repository() {
        for url in ["https://a.test/b/c", "https://a.test/b/c.git", "git@a.test:b/c.git", "ssh://a.test:2222/b/c.git"] {
            assert_eq!(beside(&GitAddress::parse(url).unwrap()), "https://a.test/b/c.git/info/lfs");
        }
    }
}
