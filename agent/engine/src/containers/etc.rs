//! A container's `/etc/hostname`, `/etc/hosts` and `/etc/resolv.conf`, which are files in its directory. Blocking.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use super::EtcContents;
use super::run::Paths;

pub(super) fn default_etc(hostname: &str) -> EtcContents {
    EtcContents {
        hostname: format!("{hostname}\n"),
        hosts: "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n".to_owned(),
        resolv_conf: fs::read_to_string("/etc/resolv.conf").unwrap_or_default(),
    }
}

/// Writes the files in place: they are bind mounts, so the container would not see replaced files.
pub(super) fn write_etc(paths: &Paths, contents: &EtcContents) -> io::Result<()> {
    let files = paths.etc();
    overwrite(&files.hostname, &contents.hostname)?;
    overwrite(&files.hosts, &contents.hosts)?;
    // Changes that the container made since the last start are kept, as with Docker.
    let given = paths.dir.join("resolv.conf.given");
    let last = fs::read(&given).unwrap_or_default();
    let now = fs::read(&files.resolv_conf).unwrap_or_default();
    // An edit that only removes the last lines ends with a whole line.
    let is_truncated = last.starts_with(&now) && !now.ends_with(b"\n");
    if is_intact(&now) && is_intact(&last) && !is_truncated && now != last && now != contents.resolv_conf.as_bytes() {
        return Ok(());
    }
    overwrite(&files.resolv_conf, &contents.resolv_conf)?;
    overwrite(&given, &contents.resolv_conf)
}

/// The files are not flushed, so a power cut may leave one empty or with zeros.
fn is_intact(text: &[u8]) -> bool {
    !text.is_empty() && !text.contains(&0)
}

/// Like [`fs::write`], without emptying the file first: ext4 and XFS write such a file to disk when it is closed
/// (ext4(5), `auto_da_alloc`).
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_resolv_conf_is_kept_and_a_damaged_one_is_written_again() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths { dir: dir.path().to_owned() };
        let contents = EtcContents { resolv_conf: "given\n".into(), ..EtcContents::default() };
        write_etc(&paths, &contents).unwrap();
        for (found, expected) in
            [("edited\n", "edited\n"), ("", "given\n"), ("giv", "given\n"), ("\0\0\0\0\0\0", "given\n")]
        {
            fs::write(paths.etc().resolv_conf, found).unwrap();
            write_etc(&paths, &contents).unwrap();
            assert_eq!(fs::read_to_string(paths.etc().resolv_conf).unwrap(), expected);
        }
    }

    #[test]
    fn nothing_is_left_of_a_longer_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["a long line\n", "short\n", ""] {
            overwrite(file.path(), text).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
    }
}
