//! Large trees of sent files, built once on a node. The copy of a container is an overlay on one, with only the changes.
//!
//! ```text
//! .trees/<key>/root        the lower directory; it is complete once `users` exists
//! .trees/<key>/users       each volume has a hard link to it, so the kernel counts the users, also across crashes
//! .trees/<key>/layers/     symbolic links to the layers that it was made from
//! <volume>/overlay/        that hard link, and the overlay's own directories
//! ```
//! The removal of a volume unmounts its overlay.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock, syncfs};
use skep_archive::remove::remove_tree;
use skep_proto::digest::Digest;

use super::disk::Disk;
use crate::runtime::rootfs::{Overlay, OverlayApi, Writable};

const USERS: &str = "users";
const LAYERS: &str = "layers";

/// The folder of the trees.
#[derive(Debug, Clone)]
pub struct Trees(pub(crate) PathBuf);

impl Trees {
    /// Mounts an overlay on the content of a volume. `fill` builds the tree if it is missing.
    pub(super) fn mount(
        &self,
        key: &Digest,
        layers: &[&Path],
        volume: &Path,
        fill: impl FnOnce(&Disk) -> io::Result<()>,
    ) -> io::Result<()> {
        let tree = self.0.join(key.hex());
        let own = volume.with_file_name("overlay");
        let _not_collected = lock(&self.0, FlockOperation::LockShared)?;
        let building = lock(&tree, FlockOperation::LockExclusive)?;
        let root = tree.join("root");
        if !tree.join(USERS).try_exists()? {
            make_empty(&root)?;
            make_empty(&tree.join(LAYERS))?;
            for (number, layer) in layers.iter().enumerate() {
                symlink(layer, tree.join(LAYERS).join(number.to_string()))?;
            }
            fill(&Disk::open(&root)?)?;
            syncfs(&building)?;
            File::create(tree.join(USERS))?;
        }
        let upper = own.join("upper");
        let work = own.join("work");
        [&own, &upper, &work].into_iter().try_for_each(|folder| make_empty(folder))?;
        fs::hard_link(tree.join(USERS), own.join(USERS))?;
        Overlay { layers: &[root], writable: Some(Writable { upper: &upper, work: &work }), target: volume }
            .mount(OverlayApi::Newest)
    }

    /// Removes the trees that no volume uses, and that no image can ask for again.
    pub fn collect(&self) -> io::Result<()> {
        if !self.0.try_exists()? {
            return Ok(());
        }
        let _alone = lock(&self.0, FlockOperation::LockExclusive)?;
        for entry in self.0.read_dir()? {
            let tree = entry?.path();
            match tree.join(USERS).metadata() {
                Ok(users) if users.nlink() > 1 => continue,
                Ok(_) if tree.join(LAYERS).read_dir()?.flatten().all(|layer| layer.path().exists()) => continue,
                Ok(_) => fs::remove_file(tree.join(USERS))?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
            remove_tree(&tree)?;
        }
        Ok(())
    }
}

/// Creates the folder if it is missing, closed to other users: sent files may be setuid programs.
fn lock(folder: &Path, operation: FlockOperation) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let folder = File::open(folder)?;
    rustix::io::retry_on_intr(|| flock(&folder, operation))?;
    Ok(folder)
}

fn make_empty(folder: &Path) -> io::Result<()> {
    if folder.try_exists()? {
        remove_tree(folder)?;
    }
    fs::create_dir(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_stays_while_a_volume_or_an_image_needs_it() {
        let root = tempfile::tempdir().unwrap();
        let trees = Trees(root.path().join("trees"));
        let names = ["mounted", "of-image", "unused", "incomplete"];
        for name in names {
            let tree = trees.0.join(name);
            fs::create_dir_all(tree.join(LAYERS)).unwrap();
            symlink(root.path().join(name), tree.join("layers/0")).unwrap();
            File::create(tree.join(USERS)).unwrap();
        }
        fs::hard_link(trees.0.join("mounted/users"), root.path().join("volume")).unwrap();
        fs::create_dir(root.path().join("of-image")).unwrap();
        fs::remove_file(trees.0.join("incomplete/users")).unwrap();
        trees.collect().unwrap();
        assert_eq!(names.map(|name| trees.0.join(name).exists()), [true, true, false, false]);
    }
}
