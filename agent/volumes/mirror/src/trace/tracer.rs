//! Reads the tracepoints of one kind of file system on all processors, and adds their records to the logs.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use super::Untraced;
use super::log::Log;
use super::points::{self, Layout, Point};
use super::sys::{Event, Ring};

/// Bytes of all rings, and the bounds for one. A MiB holds 14,000 records.
const RINGS: usize = 16 << 20;
const MIN_RING: usize = 1 << 20;
const MAX_RING: usize = 4 << 20;
/// How long the thread outlives the last subscriber.
const IDLE: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
const ONLINE: &str = "/sys/devices/system/cpu/online";

pub struct Tracer {
    layouts: Vec<Layout>,
    /// For each processor. The first one has the ring.
    events: Vec<Vec<Event>>,
    online: String,
    reader: Mutex<Reader>,
}

#[derive(Default)]
struct Reader {
    rings: Vec<Ring>,
    buffer: Vec<u8>,
    logs: Vec<Weak<Mutex<Log>>>,
    /// The kernel's count.
    lost: u64,
}

impl Tracer {
    pub fn start(points: &[Point]) -> Result<Arc<Self>, Untraced> {
        let tracefs = mount_tracefs().map_err(Untraced::Forbidden)?;
        let mut layouts = Vec::new();
        let mut filters = Vec::new();
        for point in points {
            match read_format(&tracefs, point.path).ok().map(|format| point.layout(&format)) {
                Some(Some(layout)) => {
                    if !filters.iter().any(|(id, _)| *id == layout.id) {
                        filters.push((layout.id, point.filter));
                    }
                    layouts.push(layout);
                }
                None if point.is_optional => {}
                Some(None) | None => return Err(Untraced::NoTracepoint(point.path)),
            }
        }
        let online = std::fs::read_to_string(ONLINE).map_err(Untraced::Forbidden)?;
        let processors = processors(&online).ok_or(Untraced::Forbidden(io::ErrorKind::InvalidData.into()))?;
        let size = (RINGS / processors.len().next_power_of_two()).clamp(MIN_RING, MAX_RING);
        let open = |processor| {
            let open = |&(id, filter)| Event::open(u64::from(id), processor, (size / 8) as u32, filter);
            let events = filters.iter().map(open).collect::<io::Result<Vec<_>>>()?;
            let ring = Ring::map(&events[0], size)?;
            events[1..].iter().try_for_each(|event| event.redirect(&events[0]))?;
            Ok((events, ring))
        };
        let (events, rings) =
            processors.into_iter().map(open).collect::<io::Result<_>>().map_err(Untraced::Forbidden)?;
        let tracer =
            Arc::new(Self { layouts, events, online, reader: Mutex::new(Reader { rings, ..Reader::default() }) });
        let weak = Arc::downgrade(&tracer);
        let drain = move || while weak.upgrade().is_some_and(|tracer| tracer.drain_when_full()) {};
        std::thread::Builder::new().name("trace".into()).spawn(drain).map_err(Untraced::Forbidden)?;
        Ok(tracer)
    }

    /// The log gets the records from now on, until it is dropped.
    pub fn add(&self, log: &Arc<Mutex<Log>>) {
        self.reader.lock().logs.push(Arc::downgrade(log));
    }

    pub fn remove(&self, log: &Arc<Mutex<Log>>) {
        self.reader.lock().logs.retain(|own| own.as_ptr() != Arc::as_ptr(log));
    }

    /// Afterwards each log has all records of the processors that it [sees](Self::sees_all), or says that some are lost.
    pub fn flush(&self) {
        let mut reader = self.drain();
        let lost =
            self.events.iter().flatten().map(|event| event.counts().map(|counts| counts.lost)).sum::<io::Result<u64>>();
        let is_complete = lost.is_ok_and(|lost| std::mem::replace(&mut reader.lost, lost) == lost);
        if !is_complete {
            reader.logs.iter().filter_map(Weak::upgrade).for_each(|log| log.lock().lose());
        }
    }

    /// Whether it still has an event on each processor.
    pub fn sees_all(&self) -> bool {
        let runs = |event: &Event| Some(event.counts().ok()?.enabled < event.counts().ok()?.enabled);
        std::fs::read_to_string(ONLINE).is_ok_and(|online| online == self.online)
            && self.events.iter().all(|events| (0..3).any(|_| runs(&events[0]) == Some(true)))
    }

    /// Returns whether to continue.
    fn drain_when_full(&self) -> bool {
        let mut fds: Vec<_> = self.events.iter().map(|events| PollFd::new(&events[0], PollFlags::IN)).collect();
        _ = poll(&mut fds, Some(&IDLE));
        drop(self.drain());
        fds.iter().all(|fd| !fd.revents().intersects(PollFlags::HUP | PollFlags::ERR))
    }

    fn drain(&self) -> MutexGuard<'_, Reader> {
        let mut reader = self.reader.lock();
        let Reader { rings, buffer, logs, .. } = &mut *reader;
        logs.retain(|log| log.strong_count() > 0);
        let logs: Vec<_> = logs.iter().filter_map(Weak::upgrade).collect();
        let mut logs: Vec<_> = logs.iter().map(|log| log.lock()).collect();
        for ring in rings {
            ring.take(buffer);
            if points::read(buffer, &self.layouts, |record| logs.iter_mut().for_each(|log| log.add(&record))).is_none()
            {
                logs.iter_mut().for_each(|log| log.lose());
            }
        }
        reader
    }
}

/// It is in no mount table, and goes away with the descriptor.
fn mount_tracefs() -> io::Result<OwnedFd> {
    let context = fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    Ok(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_RDONLY)?)
}

fn read_format(tracefs: &OwnedFd, point: &str) -> io::Result<String> {
    let file = openat(tracefs, format!("events/{point}/format"), OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    let mut text = String::new();
    File::from(file).read_to_string(&mut text).map(|_| text)
}

/// From a list such as `0-3,8`.
fn processors(list: &str) -> Option<Vec<i32>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    Some(list.trim().split(',').map(range).collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
}
