//! Checks that backups can be restored.

mod trees;
mod verify;

use self::trees::TreeCheck;
pub use self::verify::verify;
use crate::format::{Id, Index};
use crate::session::Session;
use crate::{Error, backups};

/// Reads a backup's snapshot, the index and all its trees, and finds each of its blobs in a pack that exists. Packs
/// were read when they were written.
pub fn read_back(session: &Session, backup: &str) -> Result<(), Error> {
    let (_, tree) = backups::find(session, backup)?;
    Index::with(session, |index| check(TreeCheck::new(session, index), backup, tree))
}

/// The same for a backup that was just made with `index`. While all of that is still there, only the new index files
/// and trees are read.
pub fn read_back_new(session: &Session, backup: &str, index: Index) -> Result<(), Error> {
    let (_, tree) = backups::find(session, backup)?;
    let old_packs = index.packs.len();
    if let Some(index) = index.extended(session)?
        && session.seen().damaged.is_empty()
    {
        return check(TreeCheck::new(session, &index).trusting(old_packs), backup, tree);
    }
    read_back(session, backup)
}

fn check(mut check: TreeCheck<'_>, backup: &str, tree: Id) -> Result<(), Error> {
    check.walk(backup, tree)?;
    check.unmark()
}
