//! The versions of a cluster, and the oldest one that this build works beside.
//!
//! All managers must apply an entry alike, and one drops the fields that it does not know. So a cluster has the lowest
//! version of its managers, and does only what that version could.

/// The cluster version of this build. A release adds at most one.
pub const CLUSTER_VERSION: u32 = 18;

/// The lowest cluster version of a peer. Older ones are refused when they connect.
pub const OLDEST_VERSION: u32 = 17;

/// The release that has [`OLDEST_VERSION`].
pub const OLDEST_RELEASE: semver::Version = semver::Version::new(0, 6, 0);

/// The error that is sent to a peer whose release is too old.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node runs a release before {OLDEST_RELEASE}, which cannot work beside the release of the managers: upgrade it \
     with `skep cluster upgrade`, or stop its daemon, replace the programs and start it"
)]
pub struct Outdated;

/// Whether a node or a client that calls itself `release` is too old. Text that names no release is not.
pub fn is_outdated(release: &str) -> bool {
    semver::Version::parse(release).is_ok_and(|release| release < OLDEST_RELEASE)
}

#[cfg(test)]
mod tests {
    use super::is_outdated;

    #[test]
    fn releases_are_compared_by_number() {
        assert!(["0.1.0", "0.5.0", "0.5.12"].into_iter().all(is_outdated));
        assert!(!["0.6.0", "0.10.0", "1.0.0", ""].into_iter().any(is_outdated));
    }
}
