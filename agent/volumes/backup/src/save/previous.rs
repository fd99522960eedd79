//! A folder as the previous backup has it.

use crate::Error;
use crate::format::{Id, Node, TreeCursor, TreeReader};
use crate::session::Session;

/// The default is a folder that the previous backup lacks.
#[derive(Default)]
pub struct Previous {
    cursor: Option<TreeCursor>,
    /// Read, and not yet asked for.
    ahead: Option<(Vec<u8>, Node)>,
}

impl Previous {
    /// A tree that is missing or damaged counts as empty, and the new backup stores it again.
    pub fn open(tree: Option<Id>, trees: &mut TreeReader<'_>) -> Result<Self, Error> {
        match tree.map(|id| trees.open(id)).transpose() {
            Err(error) if error.is_damaged() => Ok(Self::default()),
            cursor => Ok(Self { cursor: cursor?, ahead: None }),
        }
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
