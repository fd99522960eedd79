//! An open inode of any type, and its attributes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::fs::{self, AtFlags, Gid, Mode, Timespec, Timestamps, UTIME_OMIT, Uid, XattrFlags};
use rustix::io::{Errno, Result};

use super::Status;
use crate::attributes::{Attributes, MAX_XATTR_BYTES, is_local_xattr};

/// `XATTR_SIZE_MAX` and `XATTR_LIST_MAX` of the kernel.
const MAX_XATTR_ANSWER: usize = 64 << 10;

pub struct Handle {
    file: File,
    /// Most calls refuse an `O_PATH` descriptor, but accept its link in `/proc`. That leads to the inode itself, even
    /// if the inode is a symbolic link.
    link: Option<String>,
}

impl Handle {
    pub(super) fn opened(fd: OwnedFd) -> Self {
        Self { file: fd.into(), link: None }
    }

    pub(super) fn path_only(fd: OwnedFd) -> Self {
        Self { link: Some(format!("/proc/self/fd/{}", fd.as_raw_fd())), file: fd.into() }
    }

    /// I/O fails unless it is a file or a folder.
    pub fn file(&self) -> &File {
        &self.file
    }

    pub fn status(&self) -> Result<Status> {
        Status::at(&self.file, b"")
    }

    pub fn attributes(&self, status: &Status) -> io::Result<Attributes> {
        let mut xattrs = BTreeMap::new();
        let mut bytes = 0;
        for name in self.xattr_names()? {
            let value = match self.xattr(&name) {
                // A writer has removed it since it was listed.
                Err(Errno::NODATA) => continue,
                value => value?,
            };
            bytes += name.len() + value.len() + 2 * size_of::<u32>();
            if bytes > MAX_XATTR_BYTES {
                return Err(io::Error::other("it has more than 512 KiB of extended attributes"));
            }
            xattrs.insert(name, value);
        }
        let raw = status.raw();
        let modified = (raw.stx_mtime.tv_sec, raw.stx_mtime.tv_nsec);
        Ok(Attributes { uid: raw.stx_uid, gid: raw.stx_gid, mode: u32::from(raw.stx_mode) & 0o7777, modified, xattrs })
    }

    /// The order matters: a change of the owner clears set-id bits and capabilities, and an ACL changes the mode.
    pub fn set_attributes(&self, attributes: &Attributes, is_symlink: bool) -> Result<()> {
        let uid = Uid::from_raw(attributes.uid);
        let gid = Gid::from_raw(attributes.gid);
        fs::chownat(&self.file, c"", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
        self.set_xattrs(&attributes.xattrs)?;
        let mode = Mode::from_raw_mode(attributes.mode);
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec { tv_sec: attributes.modified.0, tv_nsec: attributes.modified.1.into() },
        };
        match &self.link {
            None => fs::fchmod(&self.file, mode).and_then(|()| fs::futimens(&self.file, &times)),
            Some(link) => {
                if !is_symlink {
                    fs::chmod(link, mode)?;
                }
                fs::utimensat(fs::CWD, link, &times, AtFlags::empty())
            }
        }
    }

    /// Removes the present ones first, also from a new inode, which inherits the default ACL of its folder.
    fn set_xattrs(&self, xattrs: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<()> {
        for name in self.xattr_names()? {
            match &self.link {
                None => fs::fremovexattr(&self.file, name)?,
                Some(link) => fs::removexattr(link, name)?,
            }
        }
        xattrs.iter().try_for_each(|(name, value)| match &self.link {
            None => fs::fsetxattr(&self.file, name.as_slice(), value, XattrFlags::empty()),
            Some(link) => fs::setxattr(link, name.as_slice(), value, XattrFlags::empty()),
        })
    }

    fn xattr_names(&self) -> Result<Vec<Vec<u8>>> {
        let list = with_buffer(|buffer| match &self.link {
            None => fs::flistxattr(&self.file, buffer),
            Some(link) => fs::listxattr(link, buffer),
        });
        let list = if list == Err(Errno::OPNOTSUPP) { Vec::new() } else { list? };
        Ok(list.split(|&b| b == 0).filter(|name| !name.is_empty() && !is_local_xattr(name)).map(Vec::from).collect())
    }

    fn xattr(&self, name: &[u8]) -> Result<Vec<u8>> {
        with_buffer(|buffer| match &self.link {
            None => fs::fgetxattr(&self.file, name, buffer),
            Some(link) => fs::getxattr(link, name, buffer),
        })
    }
}

/// Tries a small buffer first, because the kernel allocates as much as it is offered.
fn with_buffer(call: impl Fn(&mut [u8]) -> Result<usize>) -> Result<Vec<u8>> {
    let fill = |buffer: &mut [u8]| call(buffer).map(|length| buffer[..length].to_vec());
    match fill(&mut [0; 256]) {
        Err(Errno::RANGE) => fill(&mut vec![0; MAX_XATTR_ANSWER]),
        result => result,
    }
}
