//! The environment of a container's processes. Pure.

use std::collections::{HashMap, HashSet};

use skep_proto::model::ContainerSpec;
use skep_proto::model::engine::ResolvedProcess;

/// The default search path, for images that set none.
pub const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

fn name(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(name, _)| name)
}

/// The given variables, then those of `defaults` that they do not set. A name without `=` removes a variable.
pub(super) fn merge_env(given: &[String], defaults: &[String]) -> Vec<String> {
    let mut merged = Vec::new();
    let mut positions = HashMap::new();
    for entry in given {
        match *positions.entry(name(entry)).or_insert(merged.len()) {
            at if at < merged.len() => merged[at] = entry,
            _ => merged.push(entry),
        }
    }
    merged.extend(defaults.iter().filter(|default| !positions.contains_key(name(default))));
    merged.into_iter().filter(|entry| entry.contains('=')).cloned().collect()
}

/// The names that the container's configuration removes.
pub fn removed<'a>(spec: &'a ContainerSpec, process: &'a ResolvedProcess) -> impl Iterator<Item = &'a String> {
    let set: HashSet<&str> = process.env.iter().map(|entry| name(entry)).collect();
    spec.env.iter().filter(move |entry| !entry.contains('=') && !set.contains(entry.as_str()))
}

/// Whether neither the container nor `extra` sets `HOME`. The runtime then looks it up, after the mounts.
pub fn has_default_home(process: &ResolvedProcess, extra: &[String]) -> bool {
    let last = process.env.iter().chain(extra).rfind(|entry| name(entry) == "HOME");
    last.is_none_or(|entry| ["HOME", "HOME="].contains(&entry.as_str()))
}

/// The whole environment of a process: Docker's own variables, then those of its links, the resolved ones, and `extra`,
/// in which a name without `=` removes a variable. `HOME` is never missing or empty, as with runc.
pub fn process_env(
    process: &ResolvedProcess,
    tty: bool,
    home: &str,
    linked: &[String],
    extra: &[String],
) -> Vec<String> {
    let mut own = vec![DEFAULT_PATH.to_owned(), format!("HOSTNAME={}", process.hostname)];
    if tty {
        own.push("TERM=xterm".to_owned());
    }
    own.push(format!("HOME={home}"));
    own.extend_from_slice(linked);
    let mut set = merge_env(extra, &process.env);
    set.retain(|entry| entry != "HOME=");
    let removed = extra.iter().filter(|entry| !entry.contains('=') && *entry != "HOME");
    let replaced: HashSet<&str> = set.iter().chain(removed).map(|entry| name(entry)).collect();
    own.retain(|entry| !replaced.contains(name(entry)));
    own.extend(set);
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_alone_removes_the_engines_variable_but_home_is_always_set() {
        let spec =
            ContainerSpec { env: ["HOSTNAME", "HOME=", "A", "A=1"].map(String::from).into(), ..Default::default() };
        let process = ResolvedProcess { env: merge_env(&spec.env, &[]), ..Default::default() };
        let extra: Vec<String> = removed(&spec, &process).cloned().collect();
        assert_eq!(process_env(&process, false, "/root", &[], &extra), [DEFAULT_PATH, "HOME=/root", "A=1"]);
    }
}
