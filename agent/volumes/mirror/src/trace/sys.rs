//! perf_event_open(2) with its ring buffer, and stores into a mapped file.
#![allow(unsafe_code, reason = "rustix has no wrapper for perf events, and mappings are shared with the kernel")]

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicU64, Ordering};

use perf_event_open_sys::{bindings as perf, ioctls, perf_event_open};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// One tracepoint on one processor, for all processes.
pub struct Event(File);

pub struct Counts {
    /// Nanoseconds for which it was enabled. They stop for good when its processor goes offline, as for a suspend.
    pub enabled: u64,
    /// Records that did not fit into the ring.
    pub lost: u64,
}

/// The records of one processor: a page of `perf_event_mmap_page`, and then the data.
pub struct Ring {
    mapping: Mapping,
    size: usize,
}

struct Mapping {
    address: NonNull<u8>,
    length: usize,
}

// SAFETY: a mapping belongs to the process, not to a thread.
unsafe impl Send for Mapping {}

impl Event {
    /// It is readable once its ring has `watermark` bytes.
    pub fn open(id: u64, processor: i32, watermark: u32, filter: Option<&CStr>) -> io::Result<Self> {
        let mut attributes = perf::perf_event_attr {
            type_: perf::PERF_TYPE_TRACEPOINT,
            size: size_of::<perf::perf_event_attr>() as u32,
            config: id,
            sample_type: perf::PERF_SAMPLE_RAW.into(),
            read_format: (perf::PERF_FORMAT_TOTAL_TIME_ENABLED | perf::PERF_FORMAT_LOST).into(),
            ..Default::default()
        };
        attributes.__bindgen_anon_1.sample_period = 1;
        attributes.__bindgen_anon_2.wakeup_watermark = watermark;
        attributes.set_watermark(1);
        // SAFETY: `attributes` has the size that it states, and outlives the call.
        let fd = unsafe { perf_event_open(&raw mut attributes, -1, processor, -1, perf::PERF_FLAG_FD_CLOEXEC.into()) };
        // SAFETY: the descriptor is new, so nothing else owns it.
        let event = Self(unsafe { File::from_raw_fd(checked(fd)?) });
        if let Some(filter) = filter {
            // SAFETY: the kernel only reads the text, up to its zero.
            checked(unsafe { ioctls::SET_FILTER(fd, filter.as_ptr().cast_mut()) })?;
        }
        Ok(event)
    }

    /// Sends its records to the ring of another event on the same processor.
    pub fn redirect(&self, to: &Self) -> io::Result<()> {
        // SAFETY: the request takes a descriptor, and both are open.
        checked(unsafe { ioctls::SET_OUTPUT(self.0.as_raw_fd(), to.0.as_raw_fd()) }).map(drop)
    }

    pub fn counts(&self) -> io::Result<Counts> {
        let mut values = [[0; 8]; 3];
        (&self.0).read_exact(values.as_flattened_mut())?;
        let [_, enabled, lost] = values.map(u64::from_ne_bytes);
        Ok(Counts { enabled, lost })
    }
}

impl AsFd for Event {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Ring {
    /// `size` is a power of two, and at least a page.
    pub fn map(event: &Event, size: usize) -> io::Result<Self> {
        Ok(Self { mapping: Mapping::new(&event.0, rustix::param::page_size() + size)?, size })
    }

    /// Replaces the content of `records` by the whole records that have arrived.
    pub fn take(&mut self, records: &mut Vec<u8>) {
        let base = self.mapping.address.as_ptr();
        let size = self.size;
        let control = base.cast::<perf::perf_event_mmap_page>();
        // SAFETY: both fields are aligned and within the first page, and the kernel accesses them atomically.
        let (head, tail) = unsafe {
            (AtomicU64::from_ptr(&raw mut (*control).data_head), AtomicU64::from_ptr(&raw mut (*control).data_tail))
        };
        let from = tail.load(Ordering::Relaxed);
        let to = head.load(Ordering::Acquire);
        let start = from as usize % size;
        let length = (to.wrapping_sub(from) as usize).min(size);
        let before_end = length.min(size - start);
        records.clear();
        for (offset, length) in [(start, before_end), (0, length - before_end)] {
            // SAFETY: the range is within the data, and the kernel writes nothing between the tail and the head.
            let part = unsafe { std::slice::from_raw_parts(base.add(self.mapping.length - size + offset), length) };
            records.extend_from_slice(part);
        }
        tail.store(to, Ordering::Release);
    }
}

/// Fills those of `bytes` that the file has, through a shared mapping. Nothing may shorten the file during the call.
pub fn store(file: &File, bytes: Range<u64>, fill: u8) -> io::Result<()> {
    let start = bytes.start as usize;
    let end = bytes.end.min(file.metadata()?.len()) as usize;
    if start < end {
        let mapping = Mapping::new(file, end)?;
        // SAFETY: the range is within the mapping and the file, and no reference points there.
        unsafe { mapping.address.add(start).write_bytes(fill, end - start) };
    }
    Ok(())
}

impl Mapping {
    fn new(file: &File, length: usize) -> io::Result<Self> {
        // SAFETY: the kernel chooses the address, so no memory is replaced.
        let address =
            unsafe { mmap(ptr::null_mut(), length, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED, file, 0) }?;
        Ok(Self { address: NonNull::new(address.cast()).expect("the kernel maps nothing at 0"), length })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the range that `new` mapped, and nothing uses it afterwards.
        _ = unsafe { munmap(self.address.as_ptr().cast(), self.length) };
    }
}

fn checked(result: i32) -> io::Result<i32> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
