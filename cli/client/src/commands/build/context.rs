//! The build context that `skep build` sends: a folder, an archive or a Dockerfile alone.

use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures_util::TryStreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use skep_archive::{Node, pack_context, produce};
use skep_proto::git::GitAddress;
use skep_proto::glob::Ignore;
use skep_proto::text::decode;

use super::stamp::Selection;
use crate::client::{Body, whole};

/// Name that a Dockerfile from outside the folder has in the archive.
const ADDED: &str = ".dockerfile.skep";
/// Bytes by which an archive is recognised: up to the magic number of ustar.
const HEAD: u64 = 512;

pub struct Prepared {
    /// Path of the Dockerfile in the context.
    pub dockerfile: String,
    /// A URL that the daemon fetches; empty for the body.
    pub remote: String,
    pub body: Body,
    /// Names a large folder in its present state.
    pub key: Option<String>,
}

/// Begins to read the context. `file` is that of `--file`, `inline` the text of a Dockerfile in its place.
pub fn prepare(path: &str, file: Option<&str>, inline: Option<&str>, left_out: &[PathBuf]) -> anyhow::Result<Prepared> {
    let dockerfile = file.unwrap_or_default().to_owned();
    if path == "-" {
        ensure!(file != Some("-"), "invalid argument: can't use stdin for both build context and dockerfile");
        return from_input(dockerfile);
    }
    if GitAddress::is_git(path) || ["http://", "https://"].iter().any(|start| path.starts_with(start)) {
        return Ok(Prepared { dockerfile, remote: path.to_owned(), body: whole(Bytes::new()), key: None });
    }
    let folder =
        fs::canonicalize(path).with_context(|| format!("unable to prepare context: path {path:?} not found"))?;
    ensure!(folder.is_dir(), "unable to prepare context: {path:?} is no folder");
    let mut added = Vec::new();
    let dockerfile = match file {
        _ if inline.is_some() => {
            added.push((ADDED.to_owned(), inline.unwrap_or_default().into()));
            ADDED.to_owned()
        }
        Some("-") => {
            let mut text = Vec::new();
            std::io::stdin().read_to_end(&mut text).context("reading the Dockerfile from standard input")?;
            added.push((ADDED.to_owned(), text));
            ADDED.to_owned()
        }
        Some(file) => {
            let found = fs::canonicalize(file).with_context(|| {
                format!("unable to prepare context: unable to evaluate symlinks in Dockerfile path: {file}")
            })?;
            match found.strip_prefix(&folder) {
                Ok(inside) => inside.to_str().context("the Dockerfile's path is not UTF-8")?.to_owned(),
                Err(_) => {
                    added.push((ADDED.to_owned(), fs::read(&found).with_context(|| format!("reading {file}"))?));
                    ADDED.to_owned()
                }
            }
        }
        None => {
            let name = ["Dockerfile", "dockerfile"].into_iter().find(|name| folder.join(name).exists());
            let Some(name) = name else {
                bail!("unable to prepare context: {} has no Dockerfile: name it with --file", folder.display());
            };
            name.to_owned()
        }
    };
    let ignore = ignored_with(&folder, &dockerfile, left_out)?;
    // The daemon takes both out again if they are excluded.
    let kept = vec![dockerfile.clone(), ".dockerignore".to_owned()];
    // Before any file is read, so that a later change gives another key.
    let key = Selection { folder: &folder, ignore: &ignore, kept: &kept, added: &added }.key(jiff::Timestamp::now());
    let packed = produce(move |out| {
        let folder = Node::of_user(&folder).map_err(std::io::Error::from)?;
        pack_context(Some(&folder), &ignore, &kept, &added, out)
    });
    let body = StreamBody::new(packed.map_ok(Frame::data)).boxed_unsync();
    Ok(Prepared { dockerfile, remote: String::new(), body, key })
}

/// The patterns of the Dockerfile's own ignore file, else of the folder's.
pub fn ignored(folder: &Path, dockerfile: &str) -> anyhow::Result<Ignore> {
    ignored_with(folder, dockerfile, &[])
}

fn ignored_with(folder: &Path, dockerfile: &str, left_out: &[PathBuf]) -> anyhow::Result<Ignore> {
    let own = patterns_of(left_out, folder);
    for name in [format!("{dockerfile}.dockerignore"), ".dockerignore".to_owned()] {
        match fs::read(folder.join(&name)) {
            Ok(content) => {
                let text = decode(&content).context(name.clone())?;
                return Ignore::new(&[Ignore::lines(&text), own].concat()).context(name);
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).context(name),
        }
    }
    Ok(Ignore::new(&own)?)
}

/// The patterns that exclude those of the files which are in the folder.
pub fn patterns_of(files: &[PathBuf], folder: &Path) -> Vec<String> {
    let inside = files.iter().filter_map(|file| file.strip_prefix(folder).ok()).filter(|path| !path.is_empty());
    inside.map(|path| Ignore::literal(&path.to_string_lossy())).collect()
}

/// Standard input: an archive, compressed or not, or the text of a Dockerfile.
fn from_input(dockerfile: String) -> anyhow::Result<Prepared> {
    let mut input = std::io::stdin();
    let mut head = Vec::new();
    (&mut input).take(HEAD).read_to_end(&mut head).context("reading standard input")?;
    ensure!(!head.is_empty(), "unable to prepare context: standard input is empty");
    let is_archive = head.get(257..262) == Some(b"ustar")
        || [&b"\x1f\x8b"[..], b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd"].iter().any(|magic| head.starts_with(magic));
    let packed = produce(move |out: &mut dyn Write| {
        if is_archive {
            out.write_all(&head)?;
            std::io::copy(&mut std::io::stdin(), out)?;
            return Ok(());
        }
        let mut text = head;
        std::io::stdin().read_to_end(&mut text)?;
        pack_context(None, &Ignore::default(), &[], &[(ADDED.to_owned(), text)], out)
    });
    let dockerfile = if is_archive { dockerfile } else { ADDED.to_owned() };
    let body = StreamBody::new(packed.map_ok(Frame::data)).boxed_unsync();
    Ok(Prepared { dockerfile, remote: String::new(), body, key: None })
}
