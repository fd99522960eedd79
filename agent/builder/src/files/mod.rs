//! What image builds do to files: finding the sources of `COPY`, their digests, and layers made of them. The build's
//! cache. All functions on files block.

mod cache;
mod copy;
mod digest;
mod git;
mod git_branch;
mod git_command;
mod git_connection;
mod git_lfs;
mod in_order;
mod known;
mod mode;
mod mounted;
mod sources;

pub use cache::{Cache, CacheEntry, Folder, NewEntry, Prune};
pub use copy::{Copy, CopyTarget, fixed_owner, is_archive, make_directories, owner};
pub use digest::{Fingerprint, Unkeyed, digest};
pub use git::{GitAccess, SshKey, fetch_git};
pub use git_branch::{Checkout, branch_head, fetch_branch, other_branches};
pub use git_command::GitError;
pub use known::KnownFiles;
pub use mode::ChangeMode;
pub use mounted::{mount_layers, remove_mounted};
pub use sources::{Filter, Source, Wildcards, find, unpack_context};
