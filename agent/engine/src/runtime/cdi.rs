//! Devices that vendors describe for containers (Container Device Interface, SPEC.md 0.8): device nodes, mounts and
//! variables of GPUs and the like.

use std::fs;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::{Value, json};
use skep_proto::model::isolation::DeviceMapping;

use super::devices::{self, Device};

/// Where vendors put their files; a device in the last directory replaces one of the same name.
const DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// What the devices add to a container.
#[derive(Debug, Default)]
pub struct Injected {
    pub devices: Vec<Device>,
    /// As in the OCI configuration.
    pub mounts: Vec<Value>,
    pub env: Vec<String>,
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
    /// Supplementary groups, resource control and network devices: refused.
    additional_gids: Vec<u32>,
    intel_rdt: Option<serde_json::Value>,
    net_devices: Vec<serde_json::Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    path: String,
    host_path: Option<String>,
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
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: String,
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

fn missing(name: &str, specs: &[Spec]) -> String {
    let known = specs.iter().flat_map(|spec| spec.devices.iter().map(move |d| format!("{}={}", spec.kind, d.name)));
    let known: Vec<String> = known.take(20).collect();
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
        if let Some(hook) = edits.hooks.first() {
            return refused(format!("the {} hook {}", hook.hook_name, hook.path));
        }
        if !edits.additional_gids.is_empty() {
            return refused("additional groups".to_owned());
        }
        if edits.intel_rdt.is_some() || !edits.net_devices.is_empty() {
            return refused("resource control or network devices".to_owned());
        }
        self.env.extend(edits.env.iter().cloned());
        for node in &edits.device_nodes {
            let mapping = DeviceMapping {
                host: node.host_path.clone().unwrap_or_else(|| node.path.clone()),
                container: node.path.clone(),
                access: node
                    .permissions
                    .clone()
                    .filter(|access| !access.is_empty())
                    .unwrap_or_else(|| "rwm".to_owned()),
            };
            for mut device in devices::find(&[mapping])? {
                device.mode = node.file_mode.map_or(device.mode, |mode| mode & 0o7777);
                device.uid = node.uid.unwrap_or(device.uid);
                device.gid = node.gid.unwrap_or(device.gid);
                self.devices.push(device);
            }
        }
        self.mounts.extend(edits.mounts.iter().map(|mount| {
            let is_bind = mount.options.iter().any(|option| option == "bind" || option == "rbind");
            let bind = (!is_bind).then(|| "rbind".to_owned());
            let options: Vec<String> = bind.into_iter().chain(mount.options.iter().cloned()).collect();
            json!({"destination": mount.container_path, "type": "bind", "source": mount.host_path, "options": options})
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
    containerEdits: {hooks: [{hookName: createContainer, path: /usr/bin/ldconfig}]}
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
    fn unknown_devices_and_hooks_are_refused_by_name() {
        let error = inject(&["vendor.com/gpu=7"]).unwrap_err();
        assert!(error.contains("vendor.com/gpu=7") && error.contains("vendor.com/gpu=0, "), "{error}");
        let error = inject(&["vendor.com/gpu=hooked"]).unwrap_err();
        assert!(error.contains("the createContainer hook /usr/bin/ldconfig"), "{error}");
    }
}
