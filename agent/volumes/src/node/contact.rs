//! A standby's record of its [`Contact`] with the owner: the epoch, and the time of the last grant.
//!
//! Both are little-endian `u64` that are overwritten in place, which a full disk allows. A record that cannot be kept up
//! to date is removed.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use skep_identity::clock::now;
use skep_proto::model::Timestamp;
use skep_proto::model::standby::Contact;

const FILE: &str = "contact";

/// The owner has offered rounds under this epoch.
pub fn record_offer(dir: &Path, epoch: u64) {
    let granted_at = values(dir).map_or(now().0, |[_, at]| at);
    write(dir, true, 0, [epoch, granted_at].map(u64::to_le_bytes).as_flattened());
}

pub fn record_grant(dir: &Path) {
    write(dir, false, size_of::<u64>() as u64, &now().0.to_le_bytes());
}

/// `copied_at` is the moment of the copy.
pub fn read(dir: &Path, copied_at: Timestamp) -> Option<Contact> {
    values(dir).map(|[epoch, at]| Contact { epoch, granted_for: Timestamp(at).since(copied_at) })
}

fn values(dir: &Path) -> Option<[u64; 2]> {
    match fs::read(dir.join(FILE)).ok()?.as_chunks() {
        ([epoch, at], []) => Some([*epoch, *at].map(u64::from_le_bytes)),
        _ => None,
    }
}

fn write(dir: &Path, may_create: bool, offset: u64, bytes: &[u8]) {
    let file = File::options().write(true).create(may_create).truncate(false).open(dir.join(FILE));
    if file.and_then(|file| file.write_all_at(bytes, offset).and_then(|()| file.sync_data())).is_err() {
        _ = fs::remove_file(dir.join(FILE));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_new_epoch_keeps_the_last_grant_and_a_grant_alone_is_no_record() {
        let dir = tempfile::tempdir().unwrap();
        let long_ago = Timestamp(1);
        record_grant(dir.path());
        assert_eq!(read(dir.path(), long_ago), None);
        fs::write(dir.path().join(FILE), [7u64, 5001].map(u64::to_le_bytes).as_flattened()).unwrap();
        record_offer(dir.path(), 8);
        assert_eq!(read(dir.path(), long_ago), Some(Contact { epoch: 8, granted_for: Duration::from_secs(5) }));
        record_grant(dir.path());
        assert!(read(dir.path(), long_ago).unwrap().granted_for > Duration::from_hours(1));
    }
}
