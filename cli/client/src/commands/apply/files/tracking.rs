//! Asks git which of the files in a mounted path it tracks. Without git or a repository, none is tracked.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};

use skep_proto::model::sent_files::{Content, Listing, Tracking, is_within, join};

/// `root` is the mounted file or folder.
pub fn mark(listing: &mut Listing, root: &Path) {
    let Ok(root) = root.canonicalize() else { return };
    if root.is_dir() {
        return mark_folder(listing, &root, b"");
    }
    if let Some(lines) = root.parent().zip(root.file_name()).and_then(|(folder, name)| ask(folder, name)) {
        let tracking = parse(&lines).next().map_or(Tracking::Ignored, |(_, tracking)| tracking);
        listing.0.values_mut().for_each(|entry| entry.tracking = tracking);
    }
}

/// The files in the folder `root` that git tracks; `None` outside a repository.
pub fn tracked(root: &Path) -> Option<Vec<Vec<u8>>> {
    let lines = git(root, &["ls-files", "-z", "-t", "--cached"], ".".as_ref())?;
    Some(parse(&lines).map(|(path, _)| path.to_vec()).collect())
}

/// Whether each of these files in the folder `root` was deleted by a commit, or is tracked and missing.
pub fn were_deleted(root: &Path, files: &[String]) -> bool {
    let deleted = ["--name-only", "-z", "--no-renames", "--diff-filter=D", "--relative"];
    let of_commits = git(root, &[&["log", "--format=", "--no-show-signature"], &deleted[..]].concat(), ".".as_ref());
    let of_head = git(root, &["ls-tree", "-r", "-z", "--name-only", "HEAD"], ".".as_ref());
    let lines = [of_commits.unwrap_or_default(), of_head.unwrap_or_default()];
    let known: BTreeSet<_> = lines.iter().flat_map(|lines| lines.split(|byte| *byte == 0)).collect();
    files.iter().all(|file| known.contains(file.as_bytes()))
}

fn mark_folder(listing: &mut Listing, root: &Path, folder: &[u8]) {
    let Some(lines) = ask(&root.join(OsStr::from_bytes(folder)), ".".as_ref()) else { return };
    let within = listing.0.iter_mut().filter(|(path, _)| is_within(path, folder));
    within.for_each(|(_, entry)| entry.tracking = Tracking::Ignored);
    for (path, tracking) in parse(&lines) {
        let mut path = join(folder, path);
        let Some(entry) = listing.0.get_mut(&path) else { continue };
        entry.tracking = tracking;
        // Git lists a folder only if that is a repository of its own.
        if entry.content == Content::Directory && path != folder {
            mark_folder(listing, root, &path);
        }
        while tracking == Tracking::Tracked && !path.is_empty() {
            path.truncate(path.iter().rposition(|byte| *byte == b'/').unwrap_or(0));
            match listing.0.get_mut(&path) {
                Some(parent) if parent.tracking != tracking => parent.tracking = tracking,
                Some(_) | None => break,
            }
        }
    }
}

/// All files that are not ignored (git-ls-files(1)).
fn ask(folder: &Path, path: &OsStr) -> Option<Vec<u8>> {
    git(folder, &["ls-files", "-z", "-t", "--cached", "--others", "--exclude-standard"], path)
}

fn git(folder: &Path, arguments: &[&str], path: &OsStr) -> Option<Vec<u8>> {
    let mut git = Command::new("git");
    // A monitor is a program that the repository's configuration names.
    git.args(["-c", "core.fsmonitor=false", "--literal-pathspecs"]);
    git.args(arguments).arg("--").arg(path);
    // In a hook they are set for another directory.
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    let output = git.current_dir(folder).stdin(Stdio::null()).output().ok()?;
    output.status.success().then_some(output.stdout)
}

fn parse(lines: &[u8]) -> impl Iterator<Item = (&[u8], Tracking)> {
    lines.split(|byte| *byte == 0).filter_map(|line| {
        let [tag, b' ', path @ ..] = line else { return None };
        Some((path.trim_suffix(b"/"), if *tag == b'?' { Tracking::Untracked } else { Tracking::Tracked }))
    })
}
