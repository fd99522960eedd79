//! Creates the container's cgroup, with its rules for devices (cgroups(7)).

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Component, Path};

use serde_json::Value;

use super::During;
use super::spec::Linux;
use crate::protocol::Params;

pub fn create(params: &Params, linux: &Linux) -> Result<(), String> {
    let depth = linux.cgroups_path.components().filter(|part| matches!(part, Component::Normal(_))).count();
    let rules = &linux.resources.devices;
    let refused = "the container is not started, because its device rules cannot be enforced";
    if !params.device_cgroup.is_empty() {
        let dir = Path::new(&params.device_cgroup);
        create_unified(dir, depth).during(format_args!("creating the cgroup {}", dir.display()))?;
        return crate::devices::attach_rules(rules, dir).during(format_args!("{refused}: loading a BPF program"));
    }
    for dir in params.cgroups.iter().map(Path::new) {
        let created = fs::create_dir_all(dir).and_then(|()| inherit_cpuset(dir, depth));
        created.during(format_args!("creating the cgroup {}", dir.display()))?;
    }
    let mut dirs = params.cgroups.iter().map(Path::new);
    let devices = dirs.find(|dir| dir.join("devices.allow").exists()).ok_or("no controller for devices");
    write_rules(devices.during(refused)?, rules).during(refused)
}

/// The root of the hierarchy, and the cgroups from there down to `dir`.
fn lineage(dir: &Path, depth: usize) -> Vec<&Path> {
    let mut all: Vec<_> = dir.ancestors().take(depth + 1).collect();
    all.reverse();
    all
}

/// On version 2, a cgroup has the controllers that its parent enables.
fn create_unified(dir: &Path, depth: usize) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for parent in &lineage(dir, depth)[..depth] {
        let control = parent.join("cgroup.subtree_control");
        let enabled = fs::read_to_string(&control)?;
        for controller in fs::read_to_string(parent.join("cgroup.controllers"))?.split_whitespace() {
            if !enabled.split_whitespace().any(|name| name == controller) {
                // A limit that needs a refused controller fails with a message of its own.
                let _ = fs::write(&control, format!("+{controller}"));
            }
        }
    }
    Ok(())
}

/// On version 1, a new cpuset has no processors and no memory, and takes no process.
fn inherit_cpuset(dir: &Path, depth: usize) -> io::Result<()> {
    if !dir.join("cpuset.cpus").exists() {
        return Ok(());
    }
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let mut inherited = String::new();
        for path in lineage(dir, depth).into_iter().map(|cgroup| cgroup.join(file)) {
            let own = fs::read_to_string(&path)?;
            if own.trim().is_empty() {
                fs::write(path, &inherited)?;
            } else {
                inherited = own;
            }
        }
    }
    Ok(())
}

fn write_rules(dir: &Path, rules: &[Value]) -> io::Result<()> {
    let open = |name| File::options().write(true).open(dir.join(name));
    let allow = open("devices.allow")?;
    let deny = open("devices.deny")?;
    for rule in rules {
        let mut file = if rule["allow"] == true { &allow } else { &deny };
        file.write_all(line(rule).as_bytes())?;
    }
    Ok(())
}

/// A rule as the controller of version 1 reads it.
fn line(rule: &Value) -> String {
    let number = |name: &str| rule[name].as_u64().map_or_else(|| "*".to_owned(), |number| number.to_string());
    let kind = match rule["type"].as_str() {
        Some("u") => "c",
        kind => kind.unwrap_or("a"),
    };
    format!("{kind} {}:{} {}", number("major"), number("minor"), rule["access"].as_str().unwrap_or("rwm"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_a_rule_omits_is_a_wildcard() {
        assert_eq!(line(&json!({"allow": false, "access": "rwm"})), "a *:* rwm");
        assert_eq!(line(&json!({"allow": true, "type": "c", "major": 136, "access": "rw"})), "c 136:* rw");
        assert_eq!(line(&json!({"allow": true, "type": "b", "major": 8, "minor": 0, "access": "m"})), "b 8:0 m");
    }

    #[test]
    fn an_empty_cpuset_gets_that_of_its_nearest_ancestor() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b/c");
        fs::create_dir_all(&dir).unwrap();
        for (cgroup, cpus) in lineage(&dir, 3).into_iter().zip(["0-7\n", "2-3\n", "\n", "\n"]) {
            fs::write(cgroup.join("cpuset.cpus"), cpus).unwrap();
            fs::write(cgroup.join("cpuset.mems"), "0\n").unwrap();
        }
        inherit_cpuset(&dir, 3).unwrap();
        let read = |cgroup: &Path| fs::read_to_string(cgroup.join("cpuset.cpus")).unwrap();
        assert_eq!(lineage(&dir, 3).into_iter().map(read).collect::<Vec<_>>(), ["0-7\n", "2-3\n", "2-3\n", "2-3\n"]);
    }
}
