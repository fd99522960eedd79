//! Writes a service's `volumes` and `tmpfs`, and the volumes that they name.

use serde_json::{Value, json};
use skep_proto::model::service_storage::ServiceStorage;

use super::{Writer, leaves, members, remove, take};
use crate::export::Obstacle;
use crate::stack::STACK_LABEL;

impl Writer<'_> {
    pub(super) fn mounts(&mut self, container: &mut Value, out: &mut Value) {
        let mut mounts = Vec::new();
        let mut in_memory = Vec::new();
        for (target, mut mount) in take(container, "Mounts").as_ref().map(members).into_iter().flatten() {
            drop(take(&mut mount, "Target"));
            if let Some(options) = task_memory(&mount).or_else(|| tmpfs_options(&mount)) {
                let flag = if mount["ReadOnly"] == true { ",ro" } else { "" };
                in_memory.push(format!("{target}:{options}{flag}"));
                continue;
            }
            let kind = take(&mut mount, "Type").and_then(|t| t.as_str().map(str::to_owned)).unwrap_or_default();
            let mut written = json!({"type": kind, "target": target});
            let source = take(&mut mount, "Source").and_then(|s| s.as_str().map(str::to_owned));
            if let Some(source) = source {
                let key = source.strip_prefix(&format!("{}_", self.from.stack)).unwrap_or(&source).to_owned();
                written["source"] = json!(if kind == "volume" { &key } else { &source });
                if kind == "volume" {
                    self.volume(&key, &source, &mut mount);
                }
            }
            for (member, section, word) in [
                ("ReadOnly", "", "read_only"),
                ("Consistency", "", "consistency"),
                ("BindOptions.Propagation", "bind", "propagation"),
                ("BindOptions.CreateMountpoint", "bind", "create_host_path"),
                ("BindOptions.NonRecursive", "bind", "recursive"),
                ("VolumeOptions.NoCopy", "volume", "nocopy"),
                ("VolumeOptions.Subpath", "volume", "subpath"),
                ("TmpfsOptions.SizeBytes", "tmpfs", "size"),
                ("TmpfsOptions.Mode", "tmpfs", "mode"),
            ] {
                if let Some(value) = take(&mut mount, member) {
                    let value = if word == "recursive" { json!("disabled") } else { value };
                    if section.is_empty() { written[word] = value } else { written[section][word] = value }
                }
            }
            // Compose's default is true.
            if kind == "bind" && written["bind"]["create_host_path"].is_null() {
                written["bind"]["create_host_path"] = json!(false);
            }
            let mut left = Vec::new();
            leaves(&mount, &mut Vec::new(), &mut left);
            self.problems
                .extend(left.into_iter().map(|p| Obstacle::MountField { target: target.to_string(), path: p }));
            mounts.push(written);
        }
        if !mounts.is_empty() {
            out["volumes"] = Value::Array(mounts);
        }
        if !in_memory.is_empty() {
            out["tmpfs"] = json!(in_memory);
        }
    }

    fn volume(&mut self, key: &str, name: &str, mount: &mut Value) {
        let mut labels = take(mount, "VolumeOptions.Labels").unwrap_or_else(|| json!({}));
        let driver = take(mount, "VolumeOptions.DriverConfig");
        let mut volume = json!({"name": name});
        // A volume without the stack's label is external.
        if remove(&mut labels, STACK_LABEL).is_none() {
            volume["external"] = json!(true);
        } else if let Some(driver) = driver {
            volume["driver"] = driver["Name"].clone();
            if let Some(options) = driver.get("Options") {
                volume["driver_opts"] = options.clone();
            }
        }
        if labels.as_object().is_some_and(|l| !l.is_empty()) {
            volume["labels"] = labels;
        }
        if let Some(other) = self.volumes.insert(key.to_owned(), volume.clone())
            && other != volume
        {
            self.problems.push(Obstacle::VolumeOptions { name: name.to_string() });
        }
    }
}

/// The options of a temporary volume in memory, which is written as `tmpfs`.
fn task_memory(mount: &Value) -> Option<String> {
    let options = &mount["VolumeOptions"];
    let driver = &options["DriverConfig"]["Options"];
    let is_it = options["Scratch"] == true && driver["type"] == "tmpfs";
    if is_it { driver["o"].as_str().map(str::to_owned) } else { None }
}

/// The options of a tmpfs that the long form of a volume cannot express.
fn tmpfs_options(mount: &Value) -> Option<String> {
    let tmpfs = &mount["TmpfsOptions"];
    let further = tmpfs["Options"].as_array()?.iter().map(|option| {
        let words = option.as_array().into_iter().flatten().filter_map(Value::as_str);
        words.collect::<Vec<_>>().join("=")
    });
    let size = tmpfs["SizeBytes"].as_u64().map(|size| format!("size={size}"));
    let mode = tmpfs["Mode"].as_u64().map(|mode| format!("mode={mode:o}"));
    Some(size.into_iter().chain(mode).chain(further).collect::<Vec<_>>().join(","))
}

/// The spec as its file had it: with relative paths and anonymous volumes, and without the record.
pub fn without_storage(spec: &Value) -> Value {
    let mut spec = spec.clone();
    let record = spec.as_object_mut().and_then(|spec| spec.remove("Storage"));
    let storage: ServiceStorage = record.and_then(|record| serde_json::from_value(record).ok()).unwrap_or_default();
    let mounts = spec.pointer_mut("/TaskTemplate/ContainerSpec/Mounts").and_then(Value::as_array_mut);
    for mount in mounts.into_iter().flatten() {
        let target = mount["Target"].as_str().unwrap_or_default().to_owned();
        let is_read_only = mount["ReadOnly"] == true;
        match storage.relative_at(&target) {
            Some(relative) if mount["Type"] == "bind" => mount["Source"] = json!(relative.path),
            Some(relative) => {
                *mount = json!({"Type": "bind", "Source": relative.path, "Target": target, "ReadOnly": is_read_only});
            }
            None if storage.anonymous.contains(&target) => {
                let no_copy = mount["VolumeOptions"]["NoCopy"] == true;
                *mount = json!({"Type": "volume", "Target": target, "ReadOnly": is_read_only, "VolumeOptions": {"NoCopy": no_copy}});
            }
            None => {}
        }
    }
    spec
}
