//! What keeps a container from running. Tasks ask whether to try again, the Docker API which status to return.

use std::path::{Path, PathBuf};

use skep_engine::containers::ContainerError;
use skep_engine::images::ImageError;
use skep_engine::volumes::VolumeError;
use skep_proto::model::status::Reason;

use super::network::SandboxError;

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The request contradicts itself, or a path does not exist. Docker's words.
    #[error("{0}")]
    Invalid(String),
    #[error("{}", missing_bind_source(.0))]
    BindSourceMissing(PathBuf),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Sandbox(#[from] SandboxError),
    #[error(transparent)]
    Container(#[from] ContainerError),
    /// A file of the container whose network is shared.
    #[error("reading {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("the agent is stopping")]
    Stopping,
}

impl RunError {
    /// Whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Invalid(_) | Self::BindSourceMissing(_) => false,
            Self::Image(error) => error.is_temporary(),
            Self::Volume(error) => match error {
                VolumeError::Mount { .. }
                | VolumeError::Plugin { .. }
                | VolumeError::Storage { .. }
                | VolumeError::NoLease(_)
                | VolumeError::Sealed(_) => true,
                VolumeError::NotFound(_)
                | VolumeError::InvalidName(_)
                | VolumeError::NoSnapshot { .. }
                | VolumeError::SnapshotExists { .. }
                | VolumeError::InvalidOption(_)
                | VolumeError::NoSuchDriver(_)
                | VolumeError::OtherDriver { .. }
                | VolumeError::Immovable { .. }
                | VolumeError::InUse { .. } => false,
            },
            Self::Sandbox(error) => error.is_temporary(),
            Self::Container(error) => match error {
                ContainerError::Internal { .. } | ContainerError::NotFound(_) => true,
                ContainerError::NoSuchExec(_)
                | ContainerError::NoSuchFile(_)
                | ContainerError::ReadOnly(_)
                | ContainerError::Conflict(_)
                | ContainerError::Invalid(_)
                | ContainerError::StartFailed(_) => false,
            },
            Self::Read { .. } | Self::Stopping => true,
        }
    }
}

fn missing_bind_source(path: &Path) -> Reason {
    Reason::BindSourceMissing { path: path.display().to_string() }
}
