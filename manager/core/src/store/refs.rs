//! References to rows: a position in a table, and how often the position was used.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// What all references have in common.
pub trait Reference: Copy + Eq {
    fn new(handle: u32, generation: NonZeroU32) -> Self;
    /// Position in the table. The lowest free one is used first, so that columns and bitmaps by handle stay short.
    fn handle(self) -> u32;
    /// How often the position was used, so that an old reference never refers to a new row.
    fn generation(self) -> NonZeroU32;
}

macro_rules! reference {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {$(
        $(#[$doc])*
        ///
        /// Created by `apply`, the same on every replica. Entries and indexes use it because it is small.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name {
            handle: u32,
            generation: NonZeroU32,
        }

        impl Reference for $name {
            fn new(handle: u32, generation: NonZeroU32) -> Self {
                Self { handle, generation }
            }
            fn handle(self) -> u32 {
                self.handle
            }
            fn generation(self) -> NonZeroU32 {
                self.generation
            }
        }
    )+};
}

reference!(TaskRef, ServiceRef, NodeRef, NetworkRef, SecretRef, ConfigRef, ClusterRef, DocumentRef, VolumeRef);
