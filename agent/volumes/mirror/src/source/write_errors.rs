//! What a pass does when the write-back of a source's file fails.

use crate::Error;

pub enum WriteErrors {
    Fail,
    /// Rounds continue, so that a failover from the failing disk loses nothing. This is the latest error.
    Note(Option<Error>),
}

impl WriteErrors {
    /// The kernel returns a write error to a write-back only once, so a second call usually succeeds.
    pub fn attempt<T>(&mut self, mut write_back: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        match (write_back(), self) {
            (Err(error @ Error::SourceDisk { .. }), Self::Note(latest)) => {
                *latest = Some(error);
                write_back()
            }
            (result, _) => result,
        }
    }

    pub fn take(&mut self) -> Option<Error> {
        match self {
            Self::Fail => None,
            Self::Note(latest) => latest.take(),
        }
    }
}
