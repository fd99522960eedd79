//! Devices that vendors describe for containers (Container Device Interface, SPEC.md 0.8): device nodes, mounts,
//! variables and hooks of GPUs and the like.

use std::fs;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::{Value, json};
use skep_proto::model::isolation::DeviceMapping;

use super::devices::{self, Device};

/// Where vendors put their files; a device in the last directory replaces one of the same name.
const DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// The hooks that run before the container's program.
const HOOKS: [&str; 4] = ["prestart", "createRuntime", "createContainer", "startContainer"];

/// What the devices add to a container.
#[derive(Debug, Default)]
pub struct Injected {
    pub devices: Vec<Device>,
    /// As in the OCI configuration.
    pub mounts: Vec<Value>,
    pub env: Vec<String>,
    pub process: Additions,
}

/// What is added to a finished OCI configuration.
#[derive(Debug, Default)]
pub struct Additions {
    hooks: Vec<Hook>,
    groups: Vec<u32>,
}

impl Additions {
    pub fn apply(&self, oci: &mut Value) {
        let append = |list: &mut Value, item: Value| match list {
            Value::Array(items) if items.contains(&item) => {}
            Value::Array(items) => items.push(item),
            _ => *list = json!([item]),
        };
        for Hook { hook_name, path, args, env, timeout } in &self.hooks {
            let args = if args.is_empty() { std::slice::from_ref(path) } else { args };
            append(&mut oci["hooks"][hook_name], json!({"path": path, "args": args, "env": env, "timeout": timeout}));
        }
        // The specification has 0 ignored.
        for group in self.groups.iter().filter(|group| **group != 0) {
            append(&mut oci["process"]["user"]["additionalGids"], json!(group));
        }
    }
}

/// Parses a vendor's file, which is JSON or YAML. The caller provides it, so that the engine depends on no YAML parser.
pub type Parser = fn(&str) -> Result<Spec, String>;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    /// `vendor.com/class`.
    kind: String,
    #[serde(default)]
    devices: Vec<NamedDevice>,
    /// For every container with one of the devices.
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct NamedDevice {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<Node>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
    /// Resource control and network devices: refused.
    intel_rdt: Option<serde_json::Value>,
    net_devices: Vec<serde_json::Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    path: String,
    host_path: Option<String>,
    /// With it and `major`, the node's own file is not needed.
    #[serde(rename = "type")]
    kind: Option<String>,
    major: Option<u32>,
    minor: Option<u32>,
    permissions: Option<String>,
    file_mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: String,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
    /// In seconds.
    timeout: Option<u32>,
}

/// Finds the devices `vendor.com/class=name`. Blocking.
///
/// # Errors
/// A device that no file describes, or that needs something that skep does not do.
pub fn inject(parse: Parser, names: &[String]) -> Result<Injected, String> {
    inject_from(&DIRS.map(PathBuf::from), parse, names)
}

fn inject_from(dirs: &[PathBuf], parse: Parser, names: &[String]) -> Result<Injected, String> {
    let mut injected = Injected::default();
    if names.is_empty() {
        return Ok(injected);
    }
    let specs = read_all(dirs, parse);
    let mut used: Vec<usize> = Vec::new();
    for name in names {
        let (kind, device) = name.split_once('=').unwrap_or((name, ""));
        let found = specs.iter().enumerate().rev().find_map(|(at, spec)| {
            let device = spec.devices.iter().find(|known| spec.kind == kind && known.name == device)?;
            Some((at, spec, device))
        });
        let (at, spec, device) = found.ok_or_else(|| missing(name, &specs))?;
        if !used.contains(&at) {
            used.push(at);
            injected.add(name, &spec.container_edits)?;
        }
        injected.add(name, &device.container_edits)?;
    }
    Ok(injected)
}

/// The names of this node's devices. Blocking.
pub fn described(parse: Parser) -> Vec<String> {
    names(&read_all(&DIRS.map(PathBuf::from), parse)).collect()
}

fn names(specs: &[Spec]) -> impl Iterator<Item = String> {
    specs.iter().flat_map(|spec| spec.devices.iter().map(move |device| format!("{}={}", spec.kind, device.name)))
}

fn missing(name: &str, specs: &[Spec]) -> String {
    let known: Vec<String> = names(specs).take(20).collect();
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    format!(
        "CDI device injection failed: unresolvable CDI devices {name}: the files in /etc/cdi and /var/run/cdi describe {known}"
    )
}

/// The readable files, those of the last directory last.
fn read_all(dirs: &[PathBuf], parse: Parser) -> Vec<Spec> {
    let mut specs = Vec::new();
    for dir in dirs {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_spec =
            |path: &PathBuf| path.extension().is_some_and(|end| ["json", "yaml"].iter().any(|one| end == *one));
        let mut paths: Vec<PathBuf> = entries.filter(is_spec).collect();
        paths.sort();
        for path in paths {
            match fs::read_to_string(&path).map_err(|error| error.to_string()).and_then(|text| parse(&text)) {
                Ok(spec) => specs.push(spec),
                Err(error) => tracing::warn!(path = %path.display(), %error, "a CDI file cannot be read"),
            }
        }
    }
    specs
}

impl Injected {
    fn add(&mut self, name: &str, edits: &Edits) -> Result<(), String> {
        let refused = |what: String| Err(format!("the CDI device {name} needs {what}, which skep does not support"));
        let Edits { env, device_nodes, mounts, hooks, additional_gids, intel_rdt, net_devices } = edits;
        if let Some(hook) = hooks.iter().find(|hook| !HOOKS.contains(&hook.hook_name.as_str())) {
            return refused(format!("the {} hook {}", hook.hook_name, hook.path));
        }
        if intel_rdt.is_some() || !net_devices.is_empty() {
            return refused("resource control or network devices".to_owned());
        }
        self.env.extend(env.iter().cloned());
        self.process.hooks.extend(hooks.iter().cloned());
        self.process.groups.extend(additional_gids);
        for Node { path, host_path, kind, major, minor, permissions, file_mode, uid, gid } in device_nodes {
            let access = match permissions.as_deref() {
                None | Some("") => "rwm",
                // The node exists, and may be neither read nor written. An empty rule would allow everything.
                Some("none") => "m",
                Some(access) => access,
            };
            let path = path.clone();
            let access = access.to_owned();
            let found = match (kind.as_deref(), major.filter(|major| *major != 0)) {
                (Some(kind @ ("b" | "c" | "u")), Some(major)) => {
                    let kind = if kind == "b" { 'b' } else { 'c' };
                    let minor = minor.unwrap_or(0);
                    vec![Device { path, kind, major, minor, mode: 0o666, uid: 0, gid: 0, access }]
                }
                (None | Some("" | "b" | "c" | "u"), _) => {
                    let host = host_path.clone().unwrap_or_else(|| path.clone());
                    devices::find(&[DeviceMapping { host, container: path, access }])?
                }
                (Some(kind), _) => return refused(format!("a device node of the type {kind}")),
            };
            for mut device in found {
                device.mode = file_mode.map_or(device.mode, |mode| mode & 0o7777);
                device.uid = uid.unwrap_or(device.uid);
                device.gid = gid.unwrap_or(device.gid);
                self.devices.push(device);
            }
        }
        self.mounts.extend(mounts.iter().map(|Mount { host_path, container_path, kind, options }| {
            let kind = if matches!(kind.as_str(), "" | "none") { "bind" } else { kind };
            let is_bind = options.iter().any(|option| option == "bind" || option == "rbind");
            let bind = (kind == "bind" && !is_bind).then(|| "rbind".to_owned());
            let options: Vec<String> = bind.into_iter().chain(options.iter().cloned()).collect();
            json!({"destination": container_path, "type": kind, "source": host_path, "options": options})
        }));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "cdiVersion: 0.6.0
kind: vendor.com/gpu
devices:
  - name: '0'
    containerEdits:
      deviceNodes: [{path: /dev/gpu0, hostPath: /dev/null, permissions: rw, fileMode: 432}]
      env: [GPU=0]
  - name: hooked
    containerEdits:
      hooks: [{hookName: createContainer, path: /usr/bin/ctk, args: [ctk, update-ldcache]}]
      additionalGids: [0, 44, 5]
      deviceNodes: [{path: /dev/absent, type: c, major: 195, minor: 7}]
      mounts: [{hostPath: tmpfs, containerPath: /scratch, type: tmpfs}]
  - name: late
    containerEdits: {hooks: [{hookName: poststop, path: /usr/bin/ctk}]}
containerEdits:
  env: [VENDOR=1]
  mounts: [{hostPath: /usr/lib/gpu.so, containerPath: /lib/gpu.so, options: [ro, nosuid]}]
";

    fn inject(names: &[&str]) -> Result<Injected, String> {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.yaml"), FILE).unwrap();
        fs::write(dir.path().join("b.json"), r#"{"kind": "vendor.com/net", "devices": [{"name": "x"}]}"#).unwrap();
        fs::write(dir.path().join("broken.json"), "{").unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let parse: Parser = |text| serde_saphyr::from_str(text).map_err(|error| error.to_string());
        inject_from(&["/none".into(), dir.path().to_owned()], parse, &names)
    }

    #[test]
    fn a_device_adds_its_node_and_what_its_vendor_needs() {
        let injected = inject(&["vendor.com/gpu=0", "vendor.com/net=x"]).unwrap();
        assert_eq!(injected.env, ["VENDOR=1", "GPU=0"]);
        let [device] = &injected.devices[..] else { panic!("one device") };
        assert_eq!(
            (device.path.as_str(), device.minor, device.mode, device.access.as_str()),
            ("/dev/gpu0", 3, 0o660, "rw")
        );
        let mount = json!({"destination": "/lib/gpu.so", "type": "bind", "source": "/usr/lib/gpu.so",
            "options": ["rbind", "ro", "nosuid"]});
        assert_eq!(injected.mounts, [mount]);
        assert!(inject(&[]).unwrap().env.is_empty());
    }

    #[test]
    fn unknown_devices_and_late_hooks_are_refused_by_name() {
        let error = inject(&["vendor.com/gpu=7"]).unwrap_err();
        assert!(error.contains("vendor.com/gpu=7") && error.contains("vendor.com/gpu=0, "), "{error}");
        let error = inject(&["vendor.com/gpu=late"]).unwrap_err();
        assert!(error.contains("the poststop hook /usr/bin/ctk"), "{error}");
    }

    #[test]
    fn hooks_groups_and_described_nodes_reach_the_configuration() {
        let injected = inject(&["vendor.com/gpu=hooked"]).unwrap();
        let mut oci = json!({"process": {"user": {"additionalGids": [5]}}});
        injected.process.apply(&mut oci);
        assert_eq!(oci["process"]["user"]["additionalGids"], json!([5, 44]));
        assert_eq!(oci["hooks"]["createContainer"][0]["args"], json!(["ctk", "update-ldcache"]));
        assert_eq!((injected.devices[0].major, injected.devices[0].minor), (195, 7));
        assert_eq!((&injected.mounts[1]["type"], &injected.mounts[1]["options"]), (&json!("tmpfs"), &json!([])));
    }
}
