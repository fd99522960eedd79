//! Copies the volumes and paths of a backup at one moment, so that the upload can take its time. It blocks.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use skep_containers::capture::while_frozen;
use skep_engine::volumes::Shelf;
use skep_mirror::{LocalCopy, Pass, Progress};
use skep_proto::chain;
use skep_proto::model::backup::{BackupOrder, OrderedBackup};
use skep_proto::model::stack::points::{Found, SINGLE_FILE};
use skep_proto::model::{Labels, Timestamp};
use skep_proto::units::format_duration;
use skep_runner::Runner;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::paths;
use super::store::permanent;
use crate::TransferError;
use crate::protection::Barrier;

/// Between two passes while other nodes are not ready.
const PASS_INTERVAL: Duration = Duration::from_secs(2);

pub struct Source {
    /// Of its mirror.
    name: String,
    /// What containers mount: the volume's name, or the path.
    mounted: String,
    pub content: PathBuf,
    pub labels: Labels,
    found: Found,
    is_live: bool,
}

impl Source {
    pub fn of(runner: &Runner, order: &BackupOrder, ordered: &OrderedBackup) -> Result<Self, String> {
        let (content, labels, found) = match &ordered.folder {
            Some(path) => {
                let (content, found) =
                    paths::look_at(runner, path).map_err(|error| format!("cannot back up {path}: {error}"))?;
                (content, found.labels(), found)
            }
            None => {
                let volume = runner.volumes.movable(&ordered.name).map_err(|error| chain(&error))?;
                (volume.mountpoint, volume.labels.into_iter().chain(ordered.labels.clone()).collect(), Found::Folder)
            }
        };
        let name = ordered.name.clone();
        let is_live = found == Found::Folder && (ordered.is_live || order.capture.is_live);
        Ok(Self {
            mounted: ordered.folder.clone().unwrap_or_else(|| name.clone()),
            name,
            content,
            labels,
            found,
            is_live,
        })
    }
}

/// Returns the moment, and the folder with the copy of each source that is not read live.
pub fn capture(
    runner: &Runner,
    sources: &[Source],
    limit: Duration,
    barrier: &Barrier,
    progress: &Progress,
) -> Result<(Timestamp, Vec<Option<PathBuf>>), TransferError> {
    let mut copies = Vec::new();
    let mut files = Vec::new();
    let mut frozen = Vec::new();
    let mut folders = vec![None; sources.len()];
    for (source, folder) in sources.iter().zip(&mut folders).filter(|(source, _)| !source.is_live) {
        let dir = runner.volumes.use_copy(Shelf::Mirrors, &source.name).map_err(permanent)?;
        if source.found == Found::Folder {
            copies.push(LocalCopy::open(&source.content, &dir, progress).map_err(permanent)?);
            *folder = Some(dir.join("_data"));
        } else {
            let single = folder.insert(dir.join("single"));
            fs::create_dir_all(&single).map_err(permanent)?;
            if source.found == Found::File {
                files.push((&source.content, single.join(SINGLE_FILE)));
            }
        }
        frozen.extend(paths::mounted_as(runner, &source.mounted));
    }
    let runtime = Handle::current();
    loop {
        progress.check().and_then(|()| LocalCopy::catch_up(&mut copies, progress)).map_err(permanent)?;
        if runtime.block_on(async { timeout(PASS_INTERVAL, barrier.all_prepared()).await }).is_ok() {
            break;
        }
    }
    let at = skep_identity::clock::now();
    let mut copied = Ok(());
    let mut is_together = true;
    let paused = while_frozen(runner, &frozen, limit, || {
        let barrier = barrier.clone();
        let others = skep_io::task::spawn(async move { timeout(limit, barrier.all_frozen()).await });
        copied = files.iter().try_for_each(|(from, to)| {
            copy_file(from, to).map_err(|error| format!("cannot copy {}: {error}", from.display()))
        });
        copies.iter_mut().try_for_each(|copy| copy.pass(Pass::Last, progress).map(drop))?;
        is_together = matches!(runtime.block_on(others), Ok(Ok(())));
        Ok(())
    });
    if !is_together {
        return Err(TransferError::Permanent(format!(
            "the other nodes of the backup did not freeze within {}",
            format_duration(limit)
        )));
    }
    paused.map_err(permanent)?;
    copied.map_err(TransferError::Permanent)?;
    copies.into_iter().try_for_each(|copy| copy.close(true, progress)).map_err(permanent)?;
    Ok((at, folders))
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let status = fs::metadata(from)?;
    if !skep_mirror::has_room(&fs::File::create(to)?, status.len()) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    fs::copy(from, to)?;
    std::os::unix::fs::chown(to, Some(status.uid()), Some(status.gid()))
}
