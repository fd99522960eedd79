//! Files of the engine in memory: every container has the directory `/tmp`, which returns what was copied there.

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use skep_backend::EngineError;
use skep_proto::model::files::{ChangeKind, Commit, Extraction, FileChange, PathStat};

use super::{DIGEST, FakeEngine};

type Archive = BoxStream<'static, std::io::Result<Bytes>>;

impl FakeEngine {
    pub(super) async fn path_stat(&self, reference: &str, path: &str) -> Result<PathStat, EngineError> {
        self.container(reference).await?;
        if path != "/tmp" {
            return Err(EngineError::NoSuchFile { path: path.to_owned(), container: reference.to_owned() });
        }
        let name = "tmp".to_owned();
        let mtime = (1_763_680_704, 0);
        Ok(PathStat { name, size: 4096, mode: 0o041_777, mtime, link_target: String::new() })
    }

    pub(super) async fn read_files(&self, reference: &str, path: &str) -> Result<(PathStat, Archive), EngineError> {
        let stat = self.path_stat(reference, path).await?;
        let copied = self.state.lock().copied.clone();
        Ok((stat, futures_util::stream::iter([Ok(copied)]).boxed()))
    }

    pub(super) async fn write_files(
        &self,
        reference: &str,
        path: &str,
        mut archive: Archive,
        _: Extraction,
    ) -> Result<(), EngineError> {
        self.path_stat(reference, path).await?;
        let mut copied = Vec::new();
        while let Some(chunk) = archive.next().await {
            copied.extend(chunk.map_err(|error| EngineError::Invalid(error.to_string()))?);
        }
        self.state.lock().copied = copied.into();
        Ok(())
    }

    pub(super) async fn changes(&self, reference: &str) -> Result<Vec<FileChange>, EngineError> {
        self.container(reference).await?;
        let change = |path: &str, kind| FileChange { path: path.into(), kind };
        Ok(vec![
            change("/etc", ChangeKind::Modified),
            change("/etc/motd", ChangeKind::Deleted),
            change("/new", ChangeKind::Added),
        ])
    }

    pub(super) async fn commit(&self, reference: &str, _: Commit) -> Result<String, EngineError> {
        self.container(reference).await?;
        Ok(DIGEST.into())
    }
}
