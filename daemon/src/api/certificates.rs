//! The certificate of the API, which is read again when its files have changed.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use skep_identity::files::{FileError, ServerFiles, server_config};

pub struct Certificates {
    files: ServerFiles,
    loaded: ArcSwap<Loaded>,
}

struct Loaded {
    config: Arc<ServerConfig>,
    versions: Vec<Option<Version>>,
}

/// Shows whether a file has changed.
#[derive(PartialEq, Eq)]
struct Version {
    inode: u64,
    size: u64,
    modified_seconds: i64,
    modified_nanos: i64,
}

impl Certificates {
    /// # Errors
    /// When a file cannot be read or used.
    pub fn load(files: ServerFiles) -> Result<Self, FileError> {
        // Before the files are read: what changes in between is read again.
        let versions = versions(&files);
        let config = Arc::new(server_config(&files)?);
        Ok(Self { files, loaded: ArcSwap::from_pointee(Loaded { config, versions }) })
    }

    /// The settings for the next connection. Files that cannot be used, such as a key without its certificate while both
    /// are being replaced, leave the previous certificate in use.
    pub fn current(&self) -> Arc<ServerConfig> {
        let loaded = self.loaded.load_full();
        let versions = versions(&self.files);
        if loaded.versions == versions {
            return loaded.config.clone();
        }
        let config = match server_config(&self.files) {
            Ok(config) => {
                tracing::info!(file = %self.files.cert.display(), "the API has another certificate");
                Arc::new(config)
            }
            Err(error) => {
                let error = skep_proto::chain(&error);
                tracing::warn!(error, "the API keeps its certificate, because the changed files cannot be used");
                loaded.config.clone()
            }
        };
        self.loaded.store(Arc::new(Loaded { config: config.clone(), versions }));
        config
    }
}

fn versions(files: &ServerFiles) -> Vec<Option<Version>> {
    let version = |path: &Path| {
        let file = std::fs::metadata(path).ok()?;
        Some(Version {
            inode: file.ino(),
            size: file.size(),
            modified_seconds: file.mtime(),
            modified_nanos: file.mtime_nsec(),
        })
    };
    let paths = [Some(&files.cert), Some(&files.key), files.ca.as_ref()];
    paths.into_iter().flatten().map(|path| version(path)).collect()
}
