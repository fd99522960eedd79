//! The lines of a plan about files. Pure.

use skep_proto::model::sent_files::{Content, Entry, EntryPair, Listing, Sample, Tracking};
use skep_proto::quantity::{bytes, count, number};

/// What the client has changed. `to_send` are the bytes that no node has.
pub fn changes(path: &str, old: &Listing, new: &Listing, keeps_untracked: bool, to_send: u64) -> String {
    let [mut added, mut changed, mut removed, mut kept] = <[Sample; 4]>::default();
    let is_file = |entry: &&Entry| entry.content != Content::Directory;
    for EntryPair { path: name, old, new } in old.beside(new) {
        match (old.filter(is_file), new.filter(is_file)) {
            (None, Some(_)) => added.add(name),
            (Some(old), Some(new)) if !old.is_like(new) => changed.add(name),
            (Some(old), None) if keeps_untracked && old.tracking != Tracking::Tracked => kept.add(name),
            (Some(_), None) => removed.add(name),
            (Some(_), Some(_)) | (None, None) => {}
        }
    }
    let line = |(sample, verb): (&Sample, &str)| match names(sample) {
        _ if sample.count == 0 => None,
        names if names.is_empty() || old.0.is_empty() => Some(format!("{} {verb}", count(sample.count, "file"))),
        names => Some(format!("{} {verb} ({names})", count(sample.count, "file"))),
    };
    let lines: Vec<String> =
        [(&added, "added"), (&changed, "changed"), (&removed, "removed"), (&kept, "kept in the cluster")]
            .into_iter()
            .filter_map(line)
            .collect();
    let what = if lines.is_empty() { "no new files".to_owned() } else { lines.join(", ") };
    format!("{path}: {what}; {} to send", bytes(to_send))
}

pub fn conflict(path: &str, conflicts: &Sample) -> String {
    format!(
        "{} changed both here and in the cluster: `--keep-data {path}` keeps the cluster's version, and sends no more \
         files there; `--send-files {path}` replaces the cluster's version with yours",
        within(path, conflicts)
    )
}

pub fn modified(path: &str, modified: &Sample) -> String {
    format!(
        "{path} may be data, because containers have changed {}, and you have added or removed files that git does not \
         track: `--keep-data {path}` sends no more files there; `--send-files {path}` sends your changes",
        within(path, modified)
    )
}

pub fn lost(path: &str, lost: &Sample, is_unsure: bool) -> String {
    let tracked = if is_unsure { "may not have tracked" } else { "did not track" };
    format!(
        "{} that git {tracked} would be deleted or replaced ({}): `--keep-files {path}` keeps the files that your \
         checkout lacks or that .skepignore names, and sends the rest",
        count(lost.count, "file"),
        within(path, lost)
    )
}

pub fn not_in_clone(path: &str, lost: &Sample) -> String {
    format!(
        "containers would no longer get {}, which git ignores: move such files to a mounted path of their own, or make \
         them secrets",
        within(path, lost)
    )
}

pub fn cannot_keep(path: &str) -> String {
    format!("--keep-files {path}: it is mounted read-only, and so has exactly the files that you send")
}

pub fn data(path: &str) -> String {
    format!("{path} is data of the cluster, and gets no files; `--send-files {path}` sends them")
}

pub fn overwritten(path: &str, conflicts: &Sample) -> String {
    format!("what containers wrote to {} is replaced", within(path, conflicts))
}

pub fn blocked(path: &str, blocked: &Sample) -> String {
    format!(
        "{} cannot be written: the cluster has a folder of that name, with files of containers; `skep stack files \
         reset` of that folder deletes them",
        within(path, blocked)
    )
}

pub fn damaged(path: &str) -> String {
    format!(
        "the record of what was sent to {path} is damaged: sent files may count as the containers', and an earlier \
         `--keep-data {path}` may be forgotten; check the disk of its node"
    )
}

pub fn not_compared(path: &str, why: &str) -> String {
    format!(
        "{path} cannot be compared with the cluster's ({why}); if containers have changed sent files there, no files \
         are sent to it, and the first start fails"
    )
}

fn within(path: &str, sample: &Sample) -> String {
    match names(sample) {
        names if names.is_empty() => path.to_owned(),
        names => format!("{names} in {path}"),
    }
}

/// Containers choose some of them, so they are escaped.
fn names(sample: &Sample) -> String {
    let shown: Vec<String> =
        sample.paths.iter().filter(|name| !name.is_empty()).map(|name| name.escape_debug().to_string()).collect();
    match sample.count.saturating_sub(sample.paths.len()) {
        0 => shown.join(", "),
        more => format!("{} and {} more", shown.join(", "), number(more)),
    }
}
