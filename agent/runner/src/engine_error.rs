//! Errors of the node's parts as errors of the API. Texts are kept; they are Docker's where clients match them.

use skep_backend::EngineError;
use skep_engine::containers::ContainerError;
use skep_engine::images::{ImageError, Reference};
use skep_engine::volumes::VolumeError;
use skep_proto::chain;

use crate::RunError;
use crate::network::SandboxError;

/// A failure of the node while doing `context`.
pub fn internal(
    context: impl Into<String>,
    source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> EngineError {
    EngineError::Internal { context: context.into(), source: source.into() }
}

impl From<RunError> for EngineError {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Invalid(text) => Self::Invalid(text),
            RunError::BindSourceMissing(_) => Self::Invalid(error.to_string()),
            RunError::Image(error) => image(error),
            RunError::Volume(error) => volume(error),
            RunError::Sandbox(error) => sandbox(error),
            RunError::Container(error) => container(error),
            RunError::Read { .. } | RunError::Stopping => {
                let context = error.to_string();
                internal(context, error)
            }
        }
    }
}

pub fn container(error: ContainerError) -> EngineError {
    match error {
        ContainerError::NotFound(reference) => EngineError::NoSuchContainer(reference),
        ContainerError::NoSuchExec(id) => EngineError::NoSuchExec(id),
        ContainerError::NoSuchFile(path) => EngineError::NoSuchFile { path, container: String::new() },
        ContainerError::ReadOnly(text) => EngineError::Forbidden(text.to_owned()),
        ContainerError::Conflict(text) => EngineError::Conflict(text),
        ContainerError::Invalid(text) => EngineError::Invalid(text),
        ContainerError::StartFailed(text) => EngineError::StartFailed(text),
        ContainerError::Internal { context, source } => internal(context, source),
    }
}

pub fn image(error: ImageError) -> EngineError {
    match error {
        // With its tag, as Docker: clients pull what is named.
        ImageError::NotFound(reference) => {
            let parsed = reference.parse::<Reference>();
            EngineError::NoSuchImage(parsed.map_or(reference, |parsed| parsed.familiar()))
        }
        ImageError::InUse(text) => EngineError::Conflict(text),
        ImageError::InvalidReference(_)
        | ImageError::Invalid(_)
        | ImageError::AmbiguousId(_)
        | ImageError::Malformed(_)
        | ImageError::Archive { .. } => EngineError::Invalid(chain(&error)),
        ImageError::NoManifest(text) | ImageError::AccessDenied(text) => EngineError::NotInRegistry(text),
        ImageError::Registry(_) | ImageError::Refused(_) | ImageError::WrongDigest { .. } => {
            EngineError::Registry(error.to_string())
        }
        ImageError::Unauthorized(text) => EngineError::Unauthorized(text),
        ImageError::Unsupported(what) => EngineError::Unsupported(what),
        ImageError::Storage { context, source } => internal(context, source.into_cause()),
    }
}

pub fn volume(error: VolumeError) -> EngineError {
    match error {
        VolumeError::NotFound(name) => EngineError::NoSuchVolume(name),
        VolumeError::InvalidName(_) | VolumeError::InvalidOption(_) => EngineError::Invalid(error.to_string()),
        VolumeError::NoSuchDriver(_) => EngineError::NoSuchPlugin(error.to_string()),
        VolumeError::InUse { .. }
        | VolumeError::OtherDriver { .. }
        | VolumeError::Sealed(_)
        | VolumeError::NoLease(_)
        | VolumeError::NoSnapshot { .. }
        | VolumeError::SnapshotExists { .. }
        | VolumeError::Immovable { .. } => EngineError::Conflict(error.to_string()),
        // The client needs the kernel's reason to correct its request.
        VolumeError::Mount { .. } => {
            // Scripts look for the words as Docker has them.
            let text = match chain(&error).split(" (os error").next().and_then(|text| text.rsplit_once(": ")) {
                Some((context, reason)) => format!("{context}: {}", reason.to_lowercase()),
                None => chain(&error),
            };
            internal(text, error)
        }
        VolumeError::Plugin { .. } => internal(error.to_string(), error),
        VolumeError::Storage { context, source } => internal(context, source),
    }
}

pub fn sandbox(error: SandboxError) -> EngineError {
    match error {
        SandboxError::Taken(text) | SandboxError::InUse(text) => EngineError::Conflict(text),
        SandboxError::Invalid(text) => EngineError::Invalid(text),
        SandboxError::NoSuchBridge(name) => EngineError::NoSuchNetwork(name),
        SandboxError::Unavailable(source) | SandboxError::Failed(source) => {
            // The client needs the kernel's reason to correct its request.
            internal(format!("configuring the node's network: {}", chain(&*source)), source)
        }
    }
}

/// The container `name` cannot be connected at its start.
pub fn connecting(name: &str, error: SandboxError) -> EngineError {
    match error {
        SandboxError::Taken(text) => EngineError::NotConnected(format!(
            "driver failed programming external connectivity on endpoint {name}: {text}"
        )),
        other => sandbox(other),
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error;
    use std::io;

    use super::*;

    #[test]
    fn a_full_disk_is_the_source_of_an_error_of_images() {
        let source = io::Error::from(io::ErrorKind::StorageFull).into();
        let error = image(ImageError::Storage { context: "write a layer".into(), source });
        let cause = error.source().unwrap().downcast_ref::<io::Error>();
        assert_eq!(cause.map(io::Error::kind), Some(io::ErrorKind::StorageFull));
    }
}
