//! Paths of this node that are backed up and restored with a stack.
//!
//! A restore is fetched into `.skep-restore-NAME/EPOCH` beside the path, or inside it if it is a mount point. What the
//! path had ends in `NAME.replaced-EPOCH` at the same place. Each step can be repeated after a crash.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
use skep_engine::volumes::Shelf;
use skep_proto::model::engine::{Container, Volume};
use skep_proto::model::recovery::{RestoreOrder, replaced_name};
use skep_proto::model::stack::points::{Found, SINGLE_FILE};
use skep_runner::{Runner, is_live};

use super::copies::NodeCopies;
use crate::TransferError;

const STAGE: &str = ".skep-restore-";
const REPLACED: &str = ".skep.";

#[derive(Clone)]
struct Swap {
    path: PathBuf,
    is_mount_point: bool,
    /// Of all attempts, and of this one. The latter has `fetched`, which becomes `new` when it is complete.
    stages: PathBuf,
    stage: PathBuf,
    replaced: PathBuf,
}

/// The path without links, and what is there.
pub fn look_at(runner: &Runner, path: &str) -> io::Result<(PathBuf, Found)> {
    let real = match fs::canonicalize(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((path.into(), Found::Nothing)),
        real => real?,
    };
    if runner.volumes.copy_dir(Shelf::Mirrors, "any").is_ok_and(|own| own.starts_with(&real)) {
        return Err(io::Error::other("it contains skep's own data; `skep stack protect --exclude` leaves it out"));
    }
    let status = fs::metadata(&real)?;
    Ok((
        real,
        if status.is_dir() {
            Found::Folder
        } else if status.is_file() {
            Found::File
        } else {
            Found::Nothing
        },
    ))
}

/// A volume's name; or a path, and the volumes that bind a part of it.
pub fn mounted_as(runner: &Runner, source: &str) -> Vec<String> {
    let binds =
        |volume: &Volume| volume.options.get("device").is_some_and(|device| Path::new(device).starts_with(source));
    let volumes = if source.starts_with('/') { runner.volumes.list() } else { Vec::new() };
    volumes.into_iter().filter(binds).map(|volume| volume.name).chain([source.to_owned()]).collect()
}

/// The running containers that mount a volume, or write to a path.
pub fn users(runner: &Runner, source: &str) -> Vec<Container> {
    let of = |one: String| {
        if one.starts_with('/') { runner.containers.writing_to(&one) } else { runner.containers.with_volume(&one) }
    };
    mounted_as(runner, source).into_iter().flat_map(of).filter(|user| is_live(user.state.status)).collect()
}

/// The managers stop tasks for a restore, but no plain container.
pub fn check_only_tasks(runner: &Runner, source: &str) -> Result<(), TransferError> {
    refuse(users(runner, source).iter().find(|user| user.config.task.is_none()), source)
}

fn refuse(user: Option<&Container>, source: &str) -> Result<(), TransferError> {
    let what = if source.starts_with('/') { source } else { "the volume" };
    user.map_or(Ok(()), |user| {
        Err(TransferError::Permanent(format!("the container {} uses {what}: stop it first", user.config.name)))
    })
}

impl NodeCopies {
    pub(super) async fn fetch_path(&self, order: &RestoreOrder, path: &str) -> Result<(), TransferError> {
        // It was complete before, and may be in place by now.
        if order.is_last {
            return Ok(());
        }
        check_only_tasks(&self.volumes.runner, path)?;
        let repository = order
            .repository
            .as_ref()
            .ok_or_else(|| TransferError::Permanent("the backup target was removed".into()))?;
        let Some(into) = self.on_path(order, path, |swap| swap.prepare()).await? else { return Ok(()) };
        let fetched = self.fetch_backup(order, repository, into).await;
        let found = fetched.as_ref().ok().map(Found::of);
        let ended = self
            .on_path(order, path, move |swap| found.map_or_else(|| swap.clear(), |found| swap.complete(found)))
            .await;
        fetched.and(ended)
    }

    pub(super) async fn replace_path(&self, order: &RestoreOrder, path: &str) -> Result<(), TransferError> {
        refuse(users(&self.volumes.runner, path).first(), path)?;
        self.on_path(order, path, |swap| swap.replace()).await
    }

    async fn on_path<T: Send + 'static>(
        &self,
        order: &RestoreOrder,
        path: &str,
        work: impl FnOnce(Swap) -> io::Result<T> + Send + 'static,
    ) -> Result<T, TransferError> {
        let path = path.to_owned();
        let epoch = order.epoch;
        let work = move |runner: &Runner, _: &str| {
            let swap = look_at(runner, &path).and_then(|(real, _)| Swap::of(real, epoch));
            swap.and_then(work).map_err(|error| TransferError::Permanent(format!("cannot restore {path}: {error}")))
        };
        self.volumes.exclusively(&order.name, work).await
    }
}

impl Swap {
    fn of(path: PathBuf, epoch: u64) -> io::Result<Self> {
        // A link leads nowhere between the two renames.
        let path = fs::read_link(&path).map_or(path.clone(), |target| path.with_file_name("").join(target));
        let status = rustix::fs::statx(CWD, &path, AtFlags::empty(), StatxFlags::TYPE);
        Self::with(path, epoch, status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)))
    }

    fn with(path: PathBuf, epoch: u64, is_mount_point: bool) -> io::Result<Self> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let (place, start) =
            if is_mount_point { (&*path, REPLACED.to_owned()) } else { (parent, format!("{}.", name.display())) };
        let stages = place.join(format!("{STAGE}{}", name.display()));
        let replaced = place.join(start + &replaced_name(epoch));
        Ok(Self { stage: stages.join(epoch.to_string()), stages, replaced, is_mount_point, path })
    }

    /// Returns the folder to fetch into, unless the data is there already.
    fn prepare(&self) -> io::Result<Option<PathBuf>> {
        if self.stage.join("new").try_exists()? {
            return Ok(None);
        }
        self.clear()?;
        fs::create_dir_all(self.stages.with_file_name(""))?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.stage)?;
        Ok(Some(self.stage.join("fetched")))
    }

    fn complete(&self, found: Found) -> io::Result<()> {
        let fetched = self.stage.join("fetched");
        match found {
            Found::Folder => fs::rename(fetched, self.stage.join("new"))?,
            Found::File => fs::rename(fetched.join(SINGLE_FILE), self.stage.join("new"))?,
            Found::Nothing => {}
        }
        self.sync()
    }

    fn replace(&self) -> io::Result<()> {
        let new = self.stage.join("new");
        if new.try_exists()? {
            if self.is_mount_point {
                self.replace_content(&new)?;
            } else {
                if self.path.try_exists()? {
                    fs::rename(&self.path, &self.replaced)?;
                }
                fs::rename(new, &self.path)?;
            }
            self.sync()?;
        }
        self.clear()
    }

    fn replace_content(&self, new: &Path) -> io::Result<()> {
        if !self.replaced.try_exists()? {
            let old = self.replaced.with_extension("partial");
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&old)?;
            move_entries(&self.path, &old)?;
            fs::rename(old, &self.replaced)?;
        }
        move_entries(new, &self.path)?;
        let status = fs::metadata(new)?;
        std::os::unix::fs::chown(&self.path, Some(status.uid()), Some(status.gid()))?;
        fs::set_permissions(&self.path, status.permissions())
    }

    fn clear(&self) -> io::Result<()> {
        if self.stages.try_exists()? { fs::remove_dir_all(&self.stages) } else { Ok(()) }
    }

    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(fs::File::open(&self.stage)?)?)
    }
}

/// All but those of restores.
fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        if ![STAGE, REPLACED].iter().any(|own| name.to_string_lossy().starts_with(own)) {
            fs::rename(entry.path(), to.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_replaced_once_and_what_it_had_stays() {
        for (is_mount_point, kept) in [(false, "db.replaced-7/old"), (true, "db/.skep.replaced-7/old")] {
            let dir = tempfile::tempdir().unwrap();
            let swap = Swap::with(dir.path().join("db"), 7, is_mount_point).unwrap();
            fs::create_dir_all(swap.path.join("old")).unwrap();
            fs::create_dir_all(swap.prepare().unwrap().unwrap().join("torn")).unwrap();
            fs::create_dir_all(swap.prepare().unwrap().unwrap().join("rows")).unwrap();
            swap.complete(Found::Folder).unwrap();
            assert_eq!((swap.prepare().unwrap(), swap.path.join("old").exists()), (None, true));
            for _ in 0..2 {
                swap.replace().unwrap();
                assert_eq!(
                    ["db/rows", kept, "db/old", "db/torn"].map(|path| dir.path().join(path).exists()),
                    [true, true, false, false]
                );
                assert!(!swap.stages.exists());
            }
        }
    }
}
