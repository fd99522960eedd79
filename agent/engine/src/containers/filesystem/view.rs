//! The file system of one container, for as long as it is read or written from outside.
//!
//! That of a running container is the one that its processes see: entered by its mount namespace, with its volumes, its
//! memory file systems and its secrets. For one that does not run, the overlay and the volumes are mounted in a namespace
//! that nothing else sees.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FileType, Mode, OFlags, fstat, mknodat};
use rustix::mount::{MountFlags, mount_bind_recursive, mount_remount};
use skep_archive::Node;
use skep_proto::model::ContainerSpec;
use skep_proto::model::engine::ResolvedMount;
use tokio::sync::mpsc;

use crate::containers::record::Record;
use crate::containers::run::Paths;
use crate::runtime::mount_namespace::{self, MountNamespace, make_read_only};
use crate::runtime::rootfs::{self, Overlay, OverlayApi, Writable};
use crate::runtime::subpaths;

/// How long a start waits for clients that still copy files. After that their copies fail: an overlay must not be used
/// while it is mounted a second time.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct View {
    /// With everything that is mounted in it.
    pub root: Node,
    /// The container's own files, without other mounts.
    pub bare: Node,
    /// Of the run in which it was opened; 0 if the container did not run.
    pid: u32,
    has_mounts: bool,
    is_revoked: AtomicBool,
    _namespace: MountNamespace,
    /// Dropped last: see [`Views::close`].
    _open: mpsc::Sender<!>,
}

impl View {
    /// Fails once the container was started again or removed.
    pub fn check(&self) -> io::Result<()> {
        if self.is_revoked.load(Ordering::Relaxed) {
            return Err(io::Error::other("the container was started or removed meanwhile"));
        }
        Ok(())
    }
}

/// The latest view of a container, which all its clients share.
#[derive(Debug, Default)]
pub struct Views(Mutex<Option<(Weak<View>, mpsc::Receiver<!>)>>);

impl Views {
    /// An open view of this run.
    pub fn find(&self, pid: u32, with_mounts: bool) -> Option<Arc<View>> {
        let view = self.lock().as_ref()?.0.upgrade()?;
        (view.pid == pid && (view.has_mounts || !with_mounts)).then_some(view)
    }

    /// Waits until no view is open; after [`TIMEOUT`] revokes it.
    pub async fn close(&self) {
        let Some((view, mut open)) = self.lock().take() else { return };
        if tokio::time::timeout(TIMEOUT, open.recv()).await.is_err() {
            revoke(&view);
        }
    }

    /// Ends the use of the latest view, before the files in it are deleted.
    pub fn revoke(&self) {
        if let Some((view, _)) = self.lock().take() {
            revoke(&view);
        }
    }

    /// Opens the view of a running container. `known` is its root file system: the process may have ended, and its
    /// number may belong to another one.
    pub fn open_running(&self, pid: u32, known: &OwnedFd) -> io::Result<Arc<View>> {
        let namespace = MountNamespace::of(pid)?;
        let roots = || Ok((mount_namespace::own_root()?, mount_namespace::bare(Path::new("/"))?));
        let (root, bare) = namespace.enter(roots)?;
        let id = |fd: &OwnedFd| fstat(fd).map(|stat| (stat.st_dev, stat.st_ino));
        if id(&root)? != id(known)? {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.keep(namespace, root, bare, pid, true)
    }

    /// Mounts the file system of a container that does not run.
    pub fn open_stopped(
        &self,
        api: OverlayApi,
        record: &Record,
        paths: &Paths,
        with_mounts: bool,
    ) -> io::Result<Arc<View>> {
        let target = paths.rootfs();
        let (namespace, (root, bare)) = MountNamespace::create(&target, || {
            let upper = paths.upper();
            let work = paths.work();
            Overlay {
                layers: &record.layers,
                writable: Some(Writable { upper: &upper, work: &work }),
                target: &target,
            }
            .mount(api)?;
            let bare = mount_namespace::bare(&target)?;
            if with_mounts {
                mounts(record, paths).iter().try_for_each(|mount| attach(&target, &record.config.spec, mount))?;
            }
            if record.config.spec.read_only {
                mount_remount(&target, MountFlags::BIND | MountFlags::RDONLY, c"")?;
            }
            Ok((rootfs::hold(&target)?, bare))
        })?;
        self.keep(namespace, root, bare, 0, with_mounts)
    }

    fn keep(
        &self,
        namespace: MountNamespace,
        root: OwnedFd,
        bare: OwnedFd,
        pid: u32,
        has_mounts: bool,
    ) -> io::Result<Arc<View>> {
        let (open, closed) = mpsc::channel(1);
        let view = Arc::new(View {
            root: Node::new(root)?,
            bare: Node::new(bare)?,
            pid,
            has_mounts,
            is_revoked: AtomicBool::new(false),
            _namespace: namespace,
            _open: open,
        });
        *self.lock() = Some((Arc::downgrade(&view), closed));
        Ok(view)
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Weak<View>, mpsc::Receiver<!>)>> {
        // Replaced as a whole.
        self.0.lock()
    }
}

fn revoke(view: &Weak<View>) {
    if let Some(view) = view.upgrade() {
        view.is_revoked.store(true, Ordering::Relaxed);
    }
}

/// What a start would mount from the node, parents first. Memory file systems are empty until then, so that files below
/// them go to the container's own layer, as with Docker.
fn mounts(record: &Record, paths: &Paths) -> Vec<ResolvedMount> {
    let mut mounts = record.mounts();
    let etc = paths.etc();
    let files = [(etc.hostname, "/etc/hostname"), (etc.hosts, "/etc/hosts"), (etc.resolv_conf, "/etc/resolv.conf")];
    for (source, target) in files {
        if !mounts.iter().any(|mount| mount.target == target) {
            let target = target.to_owned();
            let propagation = String::new();
            mounts.push(ResolvedMount {
                kind: "bind",
                name: String::new(),
                source,
                target,
                writable: true,
                propagation,
            });
        }
    }
    mounts.retain(|mount| mount.kind != "tmpfs");
    mounts.sort_by_key(|mount| Path::new(&mount.target).components().count());
    mounts
}

fn attach(root: &Path, spec: &ContainerSpec, mount: &ResolvedMount) -> io::Result<()> {
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("mounting {}: {error}", mount.source.display()));
    let target = Path::new(&mount.target);
    let opened = subpaths::open_source(spec, mount).map_err(named)?;
    let source = rootfs::path_of(&opened);
    if fs::metadata(&source).map_err(named)?.is_dir() {
        rootfs::make_dir_in(root, target)?;
    } else if let (Some(parent), Some(name)) = (target.parent(), target.file_name()) {
        rootfs::make_dir_in(root, parent)?;
        let parent = rootfs::open_in(root, parent, OFlags::PATH | OFlags::DIRECTORY)?;
        match mknodat(&parent, name, FileType::RegularFile, Mode::from_raw_mode(0o755), 0) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let point = rootfs::open_in(root, target, OFlags::PATH)?;
    mount_bind_recursive(&source, rootfs::path_of(&point)).map_err(|error| named(error.into()))?;
    if !mount.writable {
        make_read_only(&rootfs::open_in(root, target, OFlags::PATH)?)?;
    }
    Ok(())
}
