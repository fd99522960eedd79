//! Mounts the device in a volume's options at its directory, and unmounts it.

use std::io;
use std::net::ToSocketAddrs;
use std::path::Path;

use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

use super::VolumeError;
use super::options::MountSpec;

/// Mounts `spec` at `target`, unless something is mounted there already.
pub fn attach(name: &str, spec: &MountSpec, target: &Path) -> Result<(), VolumeError> {
    let fail = |source: io::Error| VolumeError::Mount {
        name: name.to_owned(),
        target: target.to_owned(),
        device: spec.device.clone(),
        hint: hint(&spec.kind, &source),
        source,
    };
    if is_mounted(target).map_err(fail)? {
        return Ok(());
    }
    let data = data_of(spec).map_err(fail)?;
    let data = (!data.is_empty()).then(|| std::ffi::CString::new(data)).transpose().map_err(|e| fail(e.into()))?;
    let device = spec.device.as_str();
    let kind = spec.kind.as_str();
    mount(device, target, kind, spec.flags, data.as_deref()).map_err(|e| fail(e.into()))?;
    let beside_bind = spec.flags - MountFlags::BIND - MountFlags::REC;
    if spec.is_bind() && !beside_bind.is_empty() {
        // Creating a bind mount ignores the other flags.
        let remounted = mount_remount(target, MountFlags::BIND | beside_bind, c"");
        if let Err(error) = remounted {
            // A read-only volume must not stay writable.
            let _ = unmount(target, UnmountFlags::DETACH);
            return Err(fail(error.into()));
        }
    }
    Ok(())
}

/// What the node may lack for a mount that the kernel refused.
fn hint(kind: &str, error: &io::Error) -> &'static str {
    match (kind, error.raw_os_error()) {
        ("nfs" | "nfs4", Some(libc::ENODEV | libc::EPROTONOSUPPORT)) => {
            " (this kernel lacks NFS or its version: install nfs-common or nfs-utils, and linux-modules-extra on Ubuntu)"
        }
        ("cifs" | "smb3", Some(libc::ENODEV)) => {
            " (this kernel lacks CIFS: install cifs-utils, and linux-modules-extra on Ubuntu)"
        }
        ("cifs" | "smb3", Some(libc::ENOKEY)) => " (Kerberos needs cifs-utils and keyutils)",
        (_, Some(libc::ENODEV)) => " (this kernel lacks the file system: its module may be in a package of its own)",
        _ => "",
    }
}

/// Unmounts everything at `target`.
pub fn detach(target: &Path) -> io::Result<()> {
    while target.try_exists()? && is_mounted(target)? {
        unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    Ok(())
}

/// The mount point in a volume's directory, if the volume has options and is mounted. It needs no open `Volumes`.
///
/// # Errors
/// [`VolumeError::Storage`].
pub fn mount_of(dir: &Path) -> Result<Option<std::path::PathBuf>, VolumeError> {
    let content = dir.join(super::CONTENT);
    let is_mounted =
        super::moves::unless_missing(is_mounted(&content)).map_err(|e| super::storage("read", &content, e))?;
    Ok((is_mounted == Some(true) && !super::copies::read_metadata(dir)?.options.is_empty()).then_some(content))
}

/// The kernel resolves no host names, so an address in the options is resolved here, as mount.nfs(8) does.
fn data_of(spec: &MountSpec) -> io::Result<String> {
    let Some(host) = &spec.address else { return Ok(spec.data.clone()) };
    let unknown = |error: io::Error| io::Error::new(error.kind(), format!("cannot resolve {host}: {error}"));
    let address = (host.as_str(), 0)
        .to_socket_addrs()
        .map_err(unknown)?
        .next()
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address")))?;
    let separator = if spec.data.is_empty() { "" } else { "," };
    Ok(format!("addr={}{separator}{}", address.ip(), spec.data))
}

/// Whether something is mounted at `target` (proc_pid_mountinfo(5)).
fn is_mounted(target: &Path) -> io::Result<bool> {
    let table = std::fs::read_to_string("/proc/self/mountinfo")?;
    let target = target.canonicalize()?;
    Ok(table.lines().filter_map(|line| line.split(' ').nth(4)).any(|point| unescape(point) == target.as_os_str()))
}

/// Blanks and backslashes are escaped as three octal digits.
fn unescape(point: &str) -> std::ffi::OsString {
    let bytes = point.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let octal = if bytes[at] == b'\\' { point.get(at + 1..at + 4) } else { None };
        match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                out.push(byte);
                at += 4;
            }
            None => {
                out.push(bytes[at]);
                at += 1;
            }
        }
    }
    std::os::unix::ffi::OsStringExt::from_vec(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_read_as_the_kernel_writes_them() {
        assert_eq!(unescape("/a\\040b\\134c"), "/a b\\c");
        assert_eq!(unescape("/plain\\"), "/plain\\");
    }

    #[test]
    fn a_refused_mount_names_what_may_be_missing() {
        let hint = |kind, code| hint(kind, &io::Error::from_raw_os_error(code));
        assert!(hint("nfs", libc::ENODEV).contains("nfs-common") && hint("cifs", libc::ENODEV).contains("cifs-utils"));
        assert_eq!((hint("nfs", libc::EACCES), hint("none", libc::ENOENT)), ("", ""));
    }

    #[test]
    fn a_plain_directory_is_not_a_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_mounted(dir.path()).unwrap());
        assert!(is_mounted(Path::new("/proc")).unwrap());
        detach(dir.path()).unwrap();
    }
}
