//! Loop devices (loop(4)). Each is released when it is neither open nor mounted.
#![allow(unsafe_code)] // these ioctls have no safe wrappers

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::sys::check;

// From <linux/loop.h>.
const LOOP_SET_STATUS64: libc::Ioctl = 0x4C04;
const LOOP_GET_STATUS64: libc::Ioctl = 0x4C05;
const LOOP_CONFIGURE: libc::Ioctl = 0x4C0A;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;

/// Other programs may take a free device first.
const ATTEMPTS: usize = 100;

pub struct LoopDevice {
    path: PathBuf,
    file: File,
}

/// `struct loop_info64`.
#[repr(C)]
#[derive(Default)]
struct Status {
    device: u64,
    inode: u64,
    real_device: u64,
    offset: u64,
    size_limit: u64,
    number: u32,
    encryption: [u32; 2],
    flags: u32,
    /// Names and keys.
    unused: [u64; 22],
}

/// `struct loop_config`.
#[repr(C)]
#[derive(Default)]
struct Config {
    fd: u32,
    block_size: u32,
    status: Status,
    reserved: [u64; 8],
}

const _: () = assert!(size_of::<Status>() == 232 && size_of::<Config>() == 304);

impl LoopDevice {
    /// Always takes a free device, while mount(8) would reuse one that the image still has.
    pub fn attach(image: &Path) -> io::Result<Self> {
        let control = File::open("/dev/loop-control")?;
        let backing = File::options().read(true).write(true).open(image)?;
        let config = Config {
            fd: backing.as_raw_fd().cast_unsigned(),
            status: Status { flags: LO_FLAGS_AUTOCLEAR, ..Status::default() },
            ..Config::default()
        };
        for _ in 0..ATTEMPTS {
            // SAFETY: the request has no argument.
            let number = check(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) })?;
            let configured = Self::open(format!("/dev/loop{number}").into()).and_then(|device| {
                // SAFETY: the request reads one `loop_config`.
                check(unsafe { libc::ioctl(device.file.as_raw_fd(), LOOP_CONFIGURE, &raw const config) })?;
                Ok(device)
            });
            match configured {
                Err(error) if matches!(error.raw_os_error(), Some(libc::EBUSY | libc::ENXIO)) => {}
                other => return other,
            }
        }
        Err(io::ErrorKind::ResourceBusy.into())
    }

    /// `None` unless `source` is a loop device of this image.
    pub fn open_if_of(source: &str, image: &Path) -> io::Result<Option<Self>> {
        if !source.starts_with("/dev/loop") {
            return Ok(None);
        }
        let device = Self::open(source.into())?;
        let status = device.status()?;
        let image = image.metadata()?;
        Ok((status.device == image.dev() && status.inode == image.ino()).then_some(device))
    }

    fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(&path)?;
        Ok(Self { path, file })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the device begin at the `end` of its image, so that it has no blocks. Waits for the writes in progress.
    pub fn unplug(self, end: u64) -> io::Result<()> {
        let status = Status { offset: end, ..self.status()? };
        // SAFETY: the request reads one `loop_info64`.
        check(unsafe { libc::ioctl(self.file.as_raw_fd(), LOOP_SET_STATUS64, &raw const status) }).map(drop)
    }

    fn status(&self) -> io::Result<Status> {
        let mut status = Status::default();
        // SAFETY: the request writes one `loop_info64`.
        check(unsafe { libc::ioctl(self.file.as_raw_fd(), LOOP_GET_STATUS64, &raw mut status) })?;
        Ok(status)
    }
}
