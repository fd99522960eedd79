//! The socket that tasks get in place of Docker's, on a node that allows it.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use skep_docker::Listener;
use skep_proto::model::allowances::DOCKER_SOCKETS;

use super::ApiAddress;
use crate::config::Config;

pub fn socket(config: &Config) -> PathBuf {
    config.run_dir.join("api.sock")
}

/// For applied services, which expect all containers of their one host.
pub fn cluster_socket(config: &Config) -> PathBuf {
    config.run_dir.join("all.sock")
}

/// Opens both. That must happen before a task starts, which would otherwise mount the socket of an earlier daemon.
///
/// # Errors
/// When the socket cannot be made.
pub async fn listen(config: &Config) -> anyhow::Result<[Listener; 2]> {
    Ok([super::bind(&socket(config), &config.api).await?, super::bind(&cluster_socket(config), &config.api).await?])
}

/// Whether the host has a socket at Docker's path, or gets one from this daemon.
pub fn has_docker_socket(config: &Config) -> bool {
    serves_docker_socket(config)
        || DOCKER_SOCKETS.iter().map(Path::new).any(|path| {
            config.api.read_only.iter().any(|own| own == path)
                || path.metadata().is_ok_and(|file| file.file_type().is_socket())
        })
}

/// Whether that socket is this daemon's, with all rights.
pub fn serves_docker_socket(config: &Config) -> bool {
    let leads_to = |path: &Path, own: &Path| path == own || path.read_link().is_ok_and(|target| target == own);
    DOCKER_SOCKETS
        .iter()
        .map(Path::new)
        .any(|path| config.api.hosts.iter().any(|host| matches!(host, ApiAddress::Unix(own) if leads_to(path, own))))
}
