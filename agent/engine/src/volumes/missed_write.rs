//! The record that the kernel's tracepoints have missed a write. Rounds do not use them while it is there.

use std::path::PathBuf;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use skep_io::file::{self, Kind};

use super::Volumes;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MissedWrite {
    format: u32,
    /// The record counts only for this release of the kernel.
    kernel: String,
    /// The first volume of its group; empty if the record cannot be read.
    pub volume: String,
    pub what: String,
}

impl Volumes {
    /// Blocks.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn record_missed_write(&self, volume: &str, what: &str) -> io::Result<()> {
        let record = MissedWrite { format: 1, kernel: kernel(), volume: volume.to_owned(), what: what.to_owned() };
        self.make_room();
        file::replace(&self.missed_write_path(), &serde_json::to_vec(&record)?, Kind::Durable)
    }

    /// It reads the file each time, since an operator may delete it. Blocks.
    pub fn missed_write(&self) -> Option<MissedWrite> {
        let read = || io::Result::Ok(serde_json::from_slice::<MissedWrite>(&fs::read(self.missed_write_path())?)?);
        match read() {
            Ok(record) => (record.kernel == kernel()).then_some(record),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                let what = format!("the record of a missed write cannot be read: {error}");
                Some(MissedWrite { format: 1, kernel: kernel(), volume: String::new(), what })
            }
        }
    }

    pub fn missed_write_path(&self) -> PathBuf {
        self.0.root.join(".missed-write")
    }
}

fn kernel() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::model::Timestamp;

    use super::*;

    #[tokio::test]
    async fn the_record_outlasts_a_restart_but_not_the_kernel() {
        let root = tempfile::tempdir().unwrap();
        let open = async || Volumes::open(root.path().into(), Arc::new(|| Timestamp(1))).await.unwrap();
        open().await.record_missed_write("db", "table has changed").unwrap();
        let volumes = open().await;
        let record = volumes.missed_write().unwrap();
        assert_eq!((&*record.volume, &*record.what), ("db", "table has changed"));

        let earlier = MissedWrite { kernel: "6.4.0-earlier".into(), ..record };
        fs::write(volumes.missed_write_path(), serde_json::to_vec(&earlier).unwrap()).unwrap();
        assert_eq!(volumes.missed_write(), None);

        fs::write(volumes.missed_write_path(), [0; 100]).unwrap();
        assert!(volumes.missed_write().is_some(), "a damaged record still ends tracing");
    }
}
