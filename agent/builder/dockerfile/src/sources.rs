//! What instructions read from outside the build.

use skep_proto::git::GitAddress;
use skep_proto::glob::Glob;
use skep_proto::path::clean_relative;

use crate::{Expander, Kind, Mount, MountType};

/// Patterns that select at least what an instruction reads of the context. An empty one selects everything.
pub fn paths_of(kind: &Kind, escape: char) -> Vec<String> {
    // The value of a variable is not known yet.
    let plain =
        |word: &str| if word.contains('$') { None } else { Expander::new(escape).word(word, &|_: &str| None).ok() };
    match kind {
        Kind::Copy(copy) if copy.from.is_empty() => {
            let is_heredoc = |word: &&String| copy.heredocs.iter().any(|heredoc| heredoc.word == **word);
            let paths =
                copy.sources.iter().filter(|word| !is_heredoc(word)).map(|word| plain(word).unwrap_or_default());
            paths.filter(|path| !(copy.is_add && is_remote(path))).map(|path| clean_relative(&path)).collect()
        }
        Kind::Run(run) => {
            let mounts = run.mounts.iter().map(|text| Mount::parse(text).unwrap_or_default());
            let sources = mounts.filter(|mount| mount.kind == MountType::Bind && mount.from.is_empty());
            // The source is a path, in which clients would find wildcards.
            let above_wildcards = |path: String| {
                path.split('/').take_while(|name| !Glob::has_wildcard(name)).collect::<Vec<_>>().join("/")
            };
            sources.map(|mount| above_wildcards(clean_relative(&plain(&mount.source).unwrap_or_default()))).collect()
        }
        _ => Vec::new(),
    }
}

/// Whether `ADD` fetches a source, which is no path then.
pub fn is_remote(source: &str) -> bool {
    source.contains("://") || GitAddress::is_git(source)
}
