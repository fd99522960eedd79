//! `RUN --mount=type=cache`: folders that outlive the build.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use skep_archive::{Extract, Limits, extract, open_folder, pack_tree, resolve};
use skep_backend::build::BuildError;
use skep_dockerfile::{Mount, Sharing};
use skep_engine::runtime::merged::Merged;
use skep_engine::runtime::rootfs::OverlayApi;

use super::mounts::{Prepared, Wanted};
use super::stage::Build;
use super::work_dir::mount_point;
use super::{blocking, errors};
use crate::files::{Fingerprint, Folder, remove_mounted};

/// Kind of the records of cache mounts.
const CACHE: &str = "exec.cachemount";

impl Wanted {
    /// Mounts share a folder if they have one id and would begin it in the same way.
    pub fn cache_name(&self) -> String {
        let Mount { id, uid, gid, mode, source, .. } = &self.mount;
        let seed = (!self.content.is_empty()).then_some((&self.content, source));
        match (uid, gid, mode, seed) {
            (0, 0, None, None) => id.clone(),
            beginning => format!("{id} {}", Fingerprint::of("beginning", &beginning).finish()),
        }
    }
}

impl Build<'_> {
    pub(super) async fn cache_mount(
        &self,
        wanted: &Wanted,
        is_fresh: bool,
        prepared: &mut Prepared,
    ) -> Result<(), BuildError> {
        let mount = wanted.mount.clone();
        let name = wanted.cache_name();
        // One step at a time opens, empties and fills a folder.
        let opening = self.builder.builds.0.mounts.lock(format!("\0{name}")).await;
        let (folder, is_shared) = self.cache_folder(&mount, &name).await?;
        let mut path = folder.path.join("data");
        if is_fresh {
            let key = folder.path.display().to_string();
            let cell = self.emptied.lock().entry(key).or_default().clone();
            let own = cell.get_or_try_init(|| self.empty(path.clone(), is_shared)).await?;
            path = own.clone().unwrap_or(path);
        }
        let layers = self.folders_of(wanted);
        let mount_point = mount_point(&self.builder.builds.0.root);
        let source = blocking(move || {
            let made = make_cache(&mount, &path, layers.as_deref(), &mount_point);
            // With files to begin with, the source was theirs.
            let source = made.and_then(|()| if layers.is_some() { Ok(path) } else { subfolder(&mount, &path) });
            drop(opening);
            source.map_err(|error| errors::io("filling a cache mount", &error))
        });
        prepared.bind(&wanted.mount.target, &source.await?, !wanted.mount.is_writable);
        prepared.held.push(Box::new(folder));
        Ok(())
    }

    /// The folder of a name, and whether another step uses it.
    async fn cache_folder(&self, mount: &Mount, name: &str) -> Result<(Folder, bool), BuildError> {
        let cache = self.builder.cache().clone();
        let name = name.to_owned();
        let sharing = mount.sharing;
        let description = format!("cached mount {} from exec", mount.target);
        blocking(move || {
            let mut number = 0;
            loop {
                let name = if number == 0 { name.clone() } else { format!("{name} {number}") };
                let found = cache.folder(CACHE, &name, &description);
                let (folder, is_shared) =
                    found.map_err(|error| errors::io("making the folder of a cache mount", &error))?;
                if !is_shared || sharing != Sharing::Private {
                    return Ok((folder, is_shared));
                }
                number += 1;
            }
        })
        .await
    }

    /// Removes a cache's content. Another build keeps it while it uses it, and this one gets a path of its own.
    async fn empty(&self, path: PathBuf, is_shared: bool) -> Result<Option<PathBuf>, BuildError> {
        if is_shared {
            return Ok(Some(self.unique("cache")?.join("data")));
        }
        // The build's directory is removed in the background.
        let old = self.unique("old")?.join("data");
        match tokio::fs::rename(path, old).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(errors::io("emptying a cache mount", &error)),
            Ok(()) | Err(_) => Ok(None),
        }
    }
}

/// The folder `source` of a cache, which is made if need be. Links that steps have left do not lead out of the cache.
fn subfolder(mount: &Mount, root: &Path) -> io::Result<PathBuf> {
    let place = resolve(&open_folder(root)?, mount.source.as_bytes())?;
    let path = root.join(std::ffi::OsStr::from_bytes(&place.path));
    if place.node.is_none() {
        skep_engine::runtime::rootfs::make_dir_in(
            root,
            &Path::new("/").join(std::ffi::OsStr::from_bytes(&place.path)),
        )?;
        std::os::unix::fs::lchown(&path, Some(mount.uid), Some(mount.gid))?;
    }
    Ok(path)
}

/// Makes the directory of a cache that has none, with the files that it begins with.
fn make_cache(mount: &Mount, path: &Path, layers: Option<&[PathBuf]>, mount_point: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let new = path.with_extension("new");
    match remove_mounted(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => fs::create_dir(&new)?,
    }
    fs::set_permissions(&new, fs::Permissions::from_mode(mount.mode.unwrap_or(0o755)))?;
    chown(&new, Some(mount.uid), Some(mount.gid))?;
    if let Some(layers) = layers {
        let merged = Merged::open(layers, mount_point, OverlayApi::default())?;
        let place = resolve(&merged.root, mount.source.as_bytes())?;
        let source = place.node.ok_or(io::ErrorKind::NotFound)?;
        let archive = new.with_extension("tar");
        let copied = || -> Result<(), skep_archive::ArchiveError> {
            pack_tree(&source, None, io::BufWriter::new(fs::File::create(&archive)?), &|| Ok(()))?;
            let root = fs::File::open(&new)?.into();
            let content = io::BufReader::new(fs::File::open(&archive)?);
            extract(content, root, &Extract::default(), &Limits::default(), &|| Ok(()))
        };
        let copied = copied();
        // Fails if it could not be made.
        let _ = fs::remove_file(&archive);
        copied.map_err(io::Error::other)?;
    }
    fs::rename(&new, path)
}
