//! Conversion of mounts: the structured form of services and `--mount`, and the short form of `-v`.

use skep_proto::model::container::{BindOptions, Driver, Mount, MountKind, TmpfsOptions, VolumeOptions};
use skep_proto::model::validate;
use skep_proto::units::parse_size;

use crate::RequestError;
use crate::types::service as json;

const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "shared", "rshared", "slave", "rslave"];

///
/// # Errors
/// 501 for unsupported types and options, 400 for unknown types.
pub fn read(mount: json::Mount) -> Result<Mount, RequestError> {
    let json::Mount { kind, source, target, read_only, consistency, bind_options, volume_options, tmpfs_options } =
        mount;
    let kind = match kind.as_str() {
        "bind" => MountKind::Bind,
        "volume" => MountKind::Volume,
        "tmpfs" => MountKind::Tmpfs,
        "npipe" | "cluster" | "image" => {
            return Err(RequestError::not_supported(format!("a mount of type {kind}")));
        }
        other => return Err(RequestError::invalid_argument(format!("invalid MountType: \"{other}\""))),
    };
    let bind = bind_options.map(|options| read_bind_options(options, read_only)).transpose()?;
    let volume = volume_options.map(read_volume_options);
    let tmpfs = tmpfs_options.map(read_tmpfs_options).transpose()?;
    Ok(Mount { kind, source, target, read_only, consistency, bind, volume, tmpfs })
}

fn read_bind_options(options: json::BindOptions, read_only: bool) -> Result<BindOptions, RequestError> {
    let json::BindOptions {
        propagation,
        non_recursive,
        create_mountpoint,
        read_only_non_recursive,
        read_only_force_recursive,
    } = options;
    if !propagation.is_empty() && !PROPAGATIONS.contains(&propagation.as_str()) {
        return Err(RequestError::invalid_argument(format!("invalid MountPropagation: \"{propagation}\"")));
    }
    let options = BindOptions {
        propagation,
        non_recursive,
        create_mountpoint,
        read_only_non_recursive,
        read_only_force_recursive,
    };
    validate::bind_options(&options, read_only)?;
    Ok(options)
}

fn read_volume_options(options: json::VolumeOptions) -> VolumeOptions {
    let json::VolumeOptions { no_copy, labels, subpath, driver_config, scratch, pinned, gid, files } = options;
    let driver = driver_config.map(|json::Driver { name, options }| Driver { name, options });
    VolumeOptions { no_copy, subpath, labels, driver, scratch, pinned, gid, files }
}

/// An absolute path without `.`, `..` and doubled or trailing slashes. Other paths stay as they are.
pub(super) fn clean(path: &str) -> String {
    if path.starts_with('/') { skep_proto::path::clean_absolute(path) } else { path.to_owned() }
}

pub fn show(mount: &Mount) -> json::Mount {
    json::Mount {
        kind: word(mount.kind).into(),
        source: mount.source.clone(),
        target: mount.target.clone(),
        read_only: mount.read_only,
        consistency: mount.consistency.clone(),
        bind_options: mount.bind.as_ref().map(|o| json::BindOptions {
            propagation: o.propagation.clone(),
            non_recursive: o.non_recursive,
            create_mountpoint: o.create_mountpoint,
            read_only_non_recursive: o.read_only_non_recursive,
            read_only_force_recursive: o.read_only_force_recursive,
        }),
        volume_options: mount.volume.as_ref().map(|o| json::VolumeOptions {
            no_copy: o.no_copy,
            labels: o.labels.clone(),
            subpath: o.subpath.clone(),
            driver_config: o.driver.as_ref().map(|d| json::Driver { name: d.name.clone(), options: d.options.clone() }),
            scratch: o.scratch,
            pinned: o.pinned,
            gid: o.gid,
            files: o.files.clone(),
        }),
        tmpfs_options: mount.tmpfs.as_ref().map(|o| json::TmpfsOptions {
            size_bytes: o.size,
            mode: o.mode,
            options: o.options.iter().map(|option| option.splitn(2, '=').map(str::to_owned).collect()).collect(),
        }),
    }
}

fn word(kind: MountKind) -> &'static str {
    match kind {
        MountKind::Bind => "bind",
        MountKind::Volume => "volume",
        MountKind::Tmpfs => "tmpfs",
    }
}

/// Reads `[SOURCE:]TARGET[:OPTIONS]` (`docker run -v`).
///
/// # Errors
/// 400 with Docker's message.
pub fn read_bind(text: &str) -> Result<Mount, RequestError> {
    let invalid = || RequestError::bad_request(format!("invalid volume specification: '{text}'"));
    let mut parts = text.split(':');
    let first = parts.next().unwrap_or("");
    let (source, target, options) = match (parts.next(), parts.next(), parts.next()) {
        (None, _, _) => ("", first, ""),
        (Some(target), None, _) => (first, target, ""),
        (Some(target), Some(options), None) => (first, target, options),
        (Some(_), Some(_), Some(_)) => return Err(invalid()),
    };
    if !target.starts_with('/') || target == "/" || (source.is_empty() && text.contains(':')) {
        return Err(invalid());
    }
    let is_bind = source.starts_with('/');
    let mut mount = Mount {
        kind: if is_bind { MountKind::Bind } else { MountKind::Volume },
        source: source.to_owned(),
        target: target.to_owned(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    };
    // `-v` creates a missing source, `--mount` does not.
    let mut bind = BindOptions { create_mountpoint: true, ..BindOptions::default() };
    for option in options.split(',').filter(|o| !o.is_empty()) {
        match option {
            "ro" => mount.read_only = true,
            // `z` and `Z` set SELinux labels, which skep does not use.
            "rw" | "z" | "Z" => {}
            "nocopy" if !is_bind => {
                mount.volume = Some(VolumeOptions { no_copy: true, ..VolumeOptions::default() });
            }
            _ if is_bind && PROPAGATIONS.contains(&option) => {
                bind.propagation = option.to_owned();
            }
            "consistent" | "cached" | "delegated" | "default" => mount.consistency = option.to_owned(),
            _ => return Err(RequestError::bad_request(format!("invalid mode: {options}"))),
        }
    }
    if is_bind {
        mount.bind = Some(bind);
    }
    Ok(mount)
}

/// The short form of a mount; `None` when that cannot express all options.
pub fn show_bind(mount: &Mount) -> Option<String> {
    if mount.source.is_empty() {
        return None;
    }
    let mut options = Vec::new();
    match (mount.kind, &mount.bind, &mount.volume) {
        (MountKind::Bind, Some(bind), None)
            if *bind
                == (BindOptions {
                    create_mountpoint: true,
                    propagation: bind.propagation.clone(),
                    ..BindOptions::default()
                }) =>
        {
            if !bind.propagation.is_empty() {
                options.push(bind.propagation.as_str());
            }
        }
        (MountKind::Volume, None, None) => {}
        (MountKind::Volume, None, Some(volume))
            if *volume == (VolumeOptions { no_copy: true, ..Default::default() }) =>
        {
            options.push("nocopy");
        }
        _ => return None,
    }
    if mount.read_only {
        options.push("ro");
    }
    if !mount.consistency.is_empty() {
        options.push(&mount.consistency);
    }
    let base = format!("{}:{}", mount.source, mount.target);
    Some(if options.is_empty() { base } else { format!("{base}:{}", options.join(",")) })
}

fn read_tmpfs_options(given: json::TmpfsOptions) -> Result<TmpfsOptions, RequestError> {
    let json::TmpfsOptions { size_bytes, mode, options } = given;
    let options: Vec<String> = options.iter().map(|words| words.join("=")).collect();
    match options.iter().find(|option| !is_tmpfs_option(option)) {
        Some(wrong) => Err(RequestError::bad_request(format!("invalid tmpfs option \"{wrong}\""))),
        None => Ok(TmpfsOptions { size: size_bytes, mode, options }),
    }
}

/// Bytes of options that mount(2) takes.
const MAX_TMPFS_OPTIONS: usize = 4096;

/// Options of a tmpfs without a value.
const TMPFS_FLAGS: [&str; 24] = [
    "defaults",
    "mand",
    "nomand",
    "unbindable",
    "runbindable",
    "nostrictatime",
    "rw",
    "ro",
    "exec",
    "noexec",
    "suid",
    "nosuid",
    "dev",
    "nodev",
    "sync",
    "async",
    "dirsync",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
];

/// Whether a tmpfs may have this option (moby, `pkg/mount`, without options that have no effect on a tmpfs).
fn is_tmpfs_option(option: &str) -> bool {
    match option.split_once('=') {
        Some(("uid" | "gid" | "nr_blocks" | "nr_inodes", number)) => {
            number.trim_end_matches(['k', 'm', 'g', 'K', 'M', 'G']).parse::<u64>().is_ok()
        }
        Some(("size", size)) => size.strip_suffix('%').is_some_and(|share| share.parse::<u32>().is_ok()),
        Some(("mpol", policy)) => !policy.is_empty(),
        Some(_) => false,
        None => TMPFS_FLAGS.contains(&option) || PROPAGATIONS.contains(&option),
    }
}

/// Reads an entry of `HostConfig.Tmpfs`, with options in the format of mount(8).
///
/// # Errors
/// 400 for an unknown option.
pub fn read_tmpfs(target: &str, options: &str) -> Result<Mount, RequestError> {
    let mut tmpfs = TmpfsOptions::default();
    let mut read_only = false;
    if options.len() > MAX_TMPFS_OPTIONS {
        let text = format!("the options of the tmpfs {target} have more than {MAX_TMPFS_OPTIONS} bytes");
        return Err(RequestError::bad_request(text));
    }
    for option in options.split(',').filter(|o| !o.is_empty()) {
        let invalid = || RequestError::bad_request(format!("invalid tmpfs option \"{option}\""));
        match option.split_once('=') {
            Some(("size", size)) if !size.ends_with('%') => {
                tmpfs.options.retain(|old| !old.starts_with("size="));
                tmpfs.size = parse_size(size).ok_or_else(invalid)?;
            }
            Some(("mode", mode)) => tmpfs.mode = u32::from_str_radix(mode, 8).map_err(|_| invalid())?,
            // Of two opposite options the last one counts. These three are defaults.
            None if ["noexec", "nosuid", "nodev"].contains(&option) => tmpfs.options.retain(|old| *old != option[2..]),
            None if ["ro", "rw"].contains(&option) => read_only = option == "ro",

            _ if is_tmpfs_option(option) => tmpfs.options.push(option.to_owned()),
            _ => return Err(invalid()),
        }
    }
    Ok(Mount {
        kind: MountKind::Tmpfs,
        source: String::new(),
        target: target.to_owned(),
        read_only,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: Some(tmpfs),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_short_form_distinguishes_binds_volumes_and_anonymous_volumes() {
        assert_eq!(read_bind("/a:/b:ro").unwrap().kind, MountKind::Bind);
        assert!(read_bind("/a:/b:ro").unwrap().read_only);
        assert_eq!(read_bind("data:/b").unwrap().kind, MountKind::Volume);
        assert_eq!(read_bind("/b").unwrap().source, "");
        for wrong in ["", "a", "a:b", ":/b", "/a:/b:nope", "/a:/b:ro:x", "/a:/"] {
            assert!(read_bind(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_short_form_is_shown_unchanged() {
        for text in ["/a:/b", "/a:/b:ro", "/a:/b:rshared,ro", "data:/b", "data:/b:nocopy"] {
            assert_eq!(show_bind(&read_bind(text).unwrap()).as_deref(), Some(text));
        }
    }

    #[test]
    fn of_opposite_options_of_a_tmpfs_the_last_counts() {
        let of = |options| read_tmpfs("/t", options).map(|mount| (mount.read_only, mount.tmpfs.unwrap().options));
        assert_eq!(of("size=10%,nomand"), Ok((false, vec!["size=10%".into(), "nomand".into()])));
        assert_eq!(of("size=10%,size=1m"), Ok((false, vec![])));
        assert_eq!(of("ro,exec,noexec,rw"), Ok((false, vec![])));
        assert_eq!(of("rw,noexec,exec,shared,ro"), Ok((true, vec!["exec".into(), "shared".into()])));
    }

    #[test]
    fn tmpfs_sizes_have_units() {
        let mount = read_tmpfs("/run", "rw,noexec,size=64m,mode=1777").unwrap();
        assert_eq!(mount.tmpfs, Some(TmpfsOptions { size: 64 << 20, mode: 0o1777, options: Vec::new() }));
    }

    #[test]
    fn a_tmpfs_may_have_an_owner_and_executable_files() {
        let mount = read_tmpfs("/run", "exec,uid=1000,gid=1000,nr_inodes=1k").unwrap();
        assert_eq!(mount.tmpfs.as_ref().unwrap().options, ["exec", "uid=1000", "gid=1000", "nr_inodes=1k"]);
        assert_eq!(read(show(&mount)).unwrap(), mount);
        for wrong in ["uid=app", "lowerdir=/", "bind", "size"] {
            assert!(read_tmpfs("/run", wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_mounts_never_panic(text in ".{0,40}") {
            let _ = read_bind(&text);
            let _ = read_tmpfs("/t", &text);
        }
    }
}
