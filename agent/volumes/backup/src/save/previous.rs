//! A folder as the previous backup has it.

use crate::Error;
use crate::format::{BlobKind, Id, Index, Node, TreeCursor, TreeReader};
use crate::session::Session;

/// The default is a folder that the previous backup lacks.
#[derive(Default)]
pub struct Previous {
    cursor: Option<TreeCursor>,
    /// Read, and not yet asked for.
    ahead: Option<(Vec<u8>, Node)>,
}

impl Previous {
    /// A tree whose pack is missing counts as empty. A damaged one is an error, since the new backup would share it.
    pub fn open(tree: Option<Id>, index: &Index, trees: &mut TreeReader<'_>) -> Result<Self, Error> {
        let tree = tree.filter(|id| index.find(BlobKind::Tree, id).is_some());
        Ok(Self { cursor: tree.map(|id| trees.open(id)).transpose()?, ahead: None })
    }

    /// The names of successive calls must ascend.
    pub fn take(&mut self, session: &Session, name: &[u8]) -> Result<Option<Node>, Error> {
        while let Some(cursor) = &mut self.cursor {
            if self.ahead.as_ref().is_some_and(|(ahead, _)| &ahead[..] >= name) {
                break;
            }
            self.ahead = cursor.next(session)?;
            if self.ahead.is_none() {
                self.cursor = None;
            }
        }
        Ok(self.ahead.take_if(|(ahead, _)| ahead == name).map(|(_, node)| node))
    }
}
