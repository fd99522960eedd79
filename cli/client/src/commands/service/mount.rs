//! Parses the value of `--mount`.

use anyhow::{Context, bail, ensure};
use skep_docker_json::types::service::{BindOptions, Driver, Mount, VolumeOptions};

/// Parses `type=bind|volume|tmpfs,source=…,target=…,readonly`.
///
/// # Errors
/// When the text is invalid.
pub fn parse(text: &str) -> anyhow::Result<Mount> {
    let mut mount = Mount { kind: "volume".into(), ..Mount::default() };
    for part in text.split(',') {
        let (key, value) = part.split_once('=').unwrap_or((part, "true"));
        let pair = || value.split_once('=').map_or((value.into(), String::new()), |(k, v)| (k.into(), v.into()));
        match key {
            "type" => mount.kind = value.into(),
            "source" | "src" => mount.source = value.into(),
            "target" | "dst" | "destination" => mount.target = value.into(),
            "readonly" | "ro" => mount.read_only = flag(key, value)?,
            "bind-propagation" => bind(&mut mount).propagation = value.into(),
            "bind-recursive" => match value {
                "enabled" => {}
                "disabled" => bind(&mut mount).non_recursive = true,
                "writable" => bind(&mut mount).read_only_non_recursive = true,
                "readonly" => bind(&mut mount).read_only_force_recursive = true,
                _ => bail!("{key} must be enabled, disabled, writable or readonly, not {value:?}"),
            },
            "volume-subpath" => volume(&mut mount).subpath = value.into(),
            "volume-label" => volume(&mut mount).labels.extend([pair()]),
            "volume-nocopy" => volume(&mut mount).no_copy = flag(key, value)?,
            "volume-driver" => driver(&mut mount).name = value.into(),
            "volume-opt" => driver(&mut mount).options.extend([pair()]),
            "tmpfs-size" => {
                let size = super::bytes(key, Some(&value.to_owned()))?.unwrap_or_default();
                mount.tmpfs_options.get_or_insert_default().size_bytes = size.try_into()?;
            }
            "tmpfs-mode" => {
                let mode = u32::from_str_radix(value, 8).with_context(|| format!("{value:?} is not an octal mode"))?;
                mount.tmpfs_options.get_or_insert_default().mode = mode;
            }
            _ => bail!("--mount {text}: unknown key {key:?}"),
        }
    }
    ensure!(!mount.target.is_empty(), "--mount {text}: a target is required");
    Ok(mount)
}

fn bind(mount: &mut Mount) -> &mut BindOptions {
    mount.bind_options.get_or_insert_default()
}

fn volume(mount: &mut Mount) -> &mut VolumeOptions {
    mount.volume_options.get_or_insert_default()
}

fn driver(mount: &mut Mount) -> &mut Driver {
    volume(mount).driver_config.get_or_insert_default()
}

fn flag(key: &str, value: &str) -> anyhow::Result<bool> {
    match value {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => bail!("{key} must be true or false, not {value:?}"),
    }
}
