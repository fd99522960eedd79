//! The default of `HOME`, from the `/etc/passwd` that the process sees, which may be a mount.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};

/// Bytes of the file that are searched.
const MAX_FILE: u64 = 4 << 20;

/// `/` for a user without an entry. The caller has the container's root.
pub fn of(uid: u32) -> String {
    open().and_then(|file| find(BufReader::new(file.take(MAX_FILE)), uid)).unwrap_or_else(|| "/".to_owned())
}

/// The container may have put a pipe, a device or a link into `/proc` there.
fn open() -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(openat2(CWD, "/etc/passwd", flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS).ok()?);
    file.metadata().is_ok_and(|found| found.is_file() && found.len() > 0).then_some(file)
}

fn find(passwd: impl BufRead, uid: u32) -> Option<String> {
    let home = passwd.split(b'\n').map_while(Result::ok).find_map(|line| {
        let line = String::from_utf8_lossy(&line);
        let mut fields = line.trim().split(':');
        let number = fields.nth(2)?;
        let home = fields.nth(2)?;
        (!line.starts_with('#') && number.parse() == Ok(uid)).then(|| home.to_owned())
    });
    home.filter(|home| !home.is_empty() && !home.contains('\0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_entry_of_a_user_counts() {
        let passwd = b"#a:x:7:7::/old:\nshort\nb:x:7:7:\xff:/first:/bin/sh\nc:x:7:7::/second:\nd:x:8:7:::\n";
        assert_eq!([7, 8, 9].map(|uid| find(&passwd[..], uid)), [Some("/first".to_owned()), None, None]);
    }
}
