//! `skep daemon --volumes-on-xfs SIZE`: moves a node's volumes into the file, or grows it. It can be run again after
//! an interruption at any point.

use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use rustix::fs::{CWD, FlockOperation, RenameFlags};
use rustix::mount::UnmountFlags;
use skep_engine::volumes::Leases;
use skep_mirror::{Pass, Progress, Replica, Source};
use skep_proto::quantity::bytes;

use super::{MARK, Paths, image, is_mount_point, sync, unit};
use crate::config::Config;
use crate::{lock, node, shutdown};

const MIN_SIZE: u64 = 1 << 30;

/// Blocks, as the only work of its process.
///
/// # Errors
/// The volumes are then complete, either where they were or in the file.
pub async fn run(config: &Config, size: u64) -> anyhow::Result<()> {
    let paths = Paths::of(&config.root);
    let volumes = paths.volumes.display();
    ensure!(paths.volumes.try_exists()?, "{volumes} does not exist: start the daemon once, or name its --root");
    let only_one = File::open(&paths.root)?;
    rustix::fs::flock(&only_one, FlockOperation::NonBlockingLockExclusive).context("this command runs already")?;
    if paths.is_unmounted()? || paths.image.try_exists()? {
        grow(config, &paths, size)?;
    } else if skep_mirror::has_clones(&paths.volumes) {
        println!("The file system of {volumes} has reflinks already: nothing was changed");
        return Ok(());
    } else {
        remove_leftovers(&paths)?;
        check(&paths, size).context("nothing was changed")?;
        let converted = convert(config, &paths, size).await;
        both(converted, remove_leftovers(&paths))?;
    }
    println!("The volumes are on XFS, in {} of {}", paths.image.display(), bytes(size));
    Ok(())
}

fn grow(config: &Config, paths: &Paths, size: u64) -> anyhow::Result<()> {
    if !is_mount_point(&paths.volumes)? {
        let _lock = lock(config)?;
        super::mount(&paths.root)?;
    }
    remove_leftovers(paths)?;
    let present = fs::metadata(&paths.image)?.len();
    ensure!(size >= present, "nothing was changed: the file has {}, and XFS cannot shrink", bytes(present));
    image::check(&paths.root, size - present).context("nothing was changed")?;
    image::grow(&paths.image, &paths.volumes, size)
}

fn check(paths: &Paths, size: u64) -> anyhow::Result<()> {
    ensure!(
        !paths.volumes.is_symlink() && !is_mount_point(&paths.volumes)?,
        "{} is a link or a mount point: format that disk with XFS instead",
        paths.volumes.display()
    );
    let used = skep_engine::disk::used(&paths.volumes);
    let least = MIN_SIZE.max(used.saturating_add(used / 4));
    ensure!(size >= least, "the volumes hold {}: choose a size of more than {}", bytes(used), bytes(least));
    check_leases(paths)?;
    image::check(&paths.root, size)
}

fn check_leases(paths: &Paths) -> anyhow::Result<()> {
    for dir in volume_dirs(paths)? {
        ensure!(
            !Leases::is_marked(&dir),
            "the volume {0} would fail over while the daemon is stopped, and lose its last writes: drain this node \
             first, or run `skep volume set {0} skep.failover=manual` and set it back afterwards",
            dir.file_name().unwrap_or_default().display()
        );
    }
    Ok(())
}

async fn convert(config: &Config, paths: &Paths, size: u64) -> anyhow::Result<()> {
    let has_unit = unit::runs_on(&paths.root)?;
    let _lock = if has_unit { None } else { Some(lock(config).context("nothing was changed: stop the daemon first")?) };
    image::create(&paths.new_image, size)?;
    fs::create_dir(&paths.tmp).with_context(|| format!("creating {}", paths.tmp.display()))?;
    File::create(paths.tmp.join(MARK))?.sync_all()?;
    sync(&paths.tmp)?;
    sync(&paths.root)?;
    image::mount(&paths.new_image, &paths.tmp)?;
    let mut copy = Transfer::open(&paths.volumes, &paths.tmp)?;
    // A pass refuses mount points, and these stay until their containers have stopped.
    if mounted_volumes(paths)?.is_empty() {
        eprintln!("Copying the volumes while the containers run");
        copy.pass(Pass::Live)?;
    }
    if !has_unit {
        return switch(config, paths, copy).await;
    }
    check_leases(paths)?;
    eprintln!("Stopping the daemon; if this command is interrupted, run `systemctl start skep`");
    unit::control("stop")?;
    let switched = async {
        let _lock = lock(config)?;
        switch(config, paths, copy).await
    };
    both(switched.await, unit::control("start"))
}

/// The caller holds the daemon's lock.
async fn switch(config: &Config, paths: &Paths, mut copy: Transfer) -> anyhow::Result<()> {
    eprintln!("Stopping the containers, and copying the rest");
    let containers = node::open_containers(config).await?;
    containers.stop_all(shutdown::MAX_STOP_TIMEOUT).await;
    containers.leave().await;
    for container in containers.list(true) {
        ensure!(container.state.pid == 0, "the container {} does not stop", container.config.name);
    }
    // The daemon mounts them again for their containers.
    for dir in mounted_volumes(paths)? {
        rustix::mount::unmount(&dir, UnmountFlags::DETACH).with_context(|| format!("unmounting {}", dir.display()))?;
    }
    copy.pass(Pass::Last)?;
    drop(copy);
    image::unmount(&paths.tmp)?;
    sync(&paths.new_image)?;
    rustix::fs::renameat_with(CWD, &paths.tmp, CWD, &paths.volumes, RenameFlags::EXCHANGE)
        .with_context(|| format!("replacing {}", paths.volumes.display()))?;
    sync(&paths.root)?;
    super::mount(&paths.root)
}

/// Removes an incomplete copy, or the former volumes once their copy is mounted.
fn remove_leftovers(paths: &Paths) -> anyhow::Result<()> {
    if paths.is_unmounted()? {
        return Ok(());
    }
    image::unmount(&paths.tmp)?;
    if paths.tmp.try_exists()? {
        fs::remove_dir_all(&paths.tmp).with_context(|| format!("removing {}", paths.tmp.display()))?;
    }
    if paths.new_image.try_exists()? {
        fs::remove_file(&paths.new_image).with_context(|| format!("removing {}", paths.new_image.display()))?;
    }
    Ok(())
}

fn volume_dirs(paths: &Paths) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(&paths.volumes).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.with_context(|| format!("reading {}", paths.volumes.display()))?;
    Ok(entries.iter().map(fs::DirEntry::path).filter(|dir| dir.is_dir()).collect())
}

/// What the daemon has mounted for the options of volumes. Any other mount fails the copy, which names it.
fn mounted_volumes(paths: &Paths) -> anyhow::Result<Vec<PathBuf>> {
    let mounts = volume_dirs(paths)?.into_iter().map(|dir| skep_engine::volumes::mount_of(&dir));
    Ok(mounts.filter_map(Result::transpose).collect::<Result<_, _>>()?)
}

fn both(first: anyhow::Result<()>, second: anyhow::Result<()>) -> anyhow::Result<()> {
    match (first, second) {
        (Err(first), Err(second)) => anyhow::bail!("{first:#}; and then: {second:#}"),
        (first, second) => first.and(second),
    }
}

/// Both sides of a move in one process. A last pass compares their digests, and makes the copy durable.
struct Transfer {
    source: Source,
    replica: Replica,
}

impl Transfer {
    fn open(from: &Path, to: &Path) -> anyhow::Result<Self> {
        let replica = Replica::open(to, &Progress::default())?;
        let mut inventory = Vec::new();
        replica.describe(&mut inventory)?;
        Ok(Self { source: Source::open(from, &mut inventory.as_slice())?, replica })
    }

    fn pass(&mut self, kind: Pass) -> anyhow::Result<()> {
        let Self { source, replica } = self;
        let (mut near, mut far) = UnixStream::pair()?;
        let results = std::thread::scope(|scope| {
            let sender = scope.spawn(move || source.pass(kind, &mut near, &Progress::default()));
            let received = replica.apply(&mut far, &Progress::default());
            drop(far);
            [sender.join().expect("a pass does not panic"), received]
        });
        // When one side fails, the other only sees its connection end.
        let error = results.into_iter().filter_map(Result::err).min_by_key(skep_mirror::Error::is_connection);
        error.map_or(Ok(()), Err).context("the volumes stay where they were")
    }
}
