//! The reasons that a task reports for errors of the engine.

use skep_engine::containers::ContainerError;
use skep_engine::images::ImageError;
use skep_proto::chain;
use skep_proto::model::status::Reason;
use skep_runner::RunError;

use crate::executor::ExecutorError;

/// Docker's exit code of a container that could not be started for another cause than its program.
const START_FAILED: i32 = 128;

impl From<RunError> for ExecutorError {
    fn from(error: RunError) -> Self {
        let reason = match &error {
            RunError::BindSourceMissing(path) => Reason::BindSourceMissing { path: path.display().to_string() },
            RunError::Invalid(_)
            | RunError::Image(_)
            | RunError::Volume(_)
            | RunError::Sandbox(_)
            | RunError::Container(_)
            | RunError::Read { .. }
            | RunError::Stopping => Reason::other(chain(&error)),
        };
        classified(error.is_temporary(), reason)
    }
}

/// The node cannot get `image`.
pub(super) fn of_pull(image: &str, error: &ImageError) -> ExecutorError {
    let detail = chain(error);
    // Another image would not help against the node's own disk.
    let reason = match matches!(error, ImageError::Storage { .. }) {
        true => Reason::Other { detail },
        false => Reason::ImageUnavailable { image: image.to_owned(), detail },
    };
    classified(error.is_temporary(), reason)
}

/// A container is started once: if the engine cannot start it, the task has failed. `exit_code` is the one that the
/// engine has recorded for the container.
pub(super) fn of_start(error: RunError, exit_code: Option<i32>) -> ExecutorError {
    match error {
        // Another client removed it. The next observation decides.
        RunError::Container(ContainerError::NotFound(_)) => error.into(),
        RunError::Container(error) => {
            let exit_code = exit_code.filter(|code| *code != 0).unwrap_or(START_FAILED);
            ExecutorError::Permanent(Reason::StartFailed { exit_code, detail: chain(&error) })
        }
        error => error.into(),
    }
}

fn classified(is_temporary: bool, reason: Reason) -> ExecutorError {
    if is_temporary { ExecutorError::Temporary(reason) } else { ExecutorError::Permanent(reason) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_bind_source_is_reported_with_its_path_and_in_dockers_words() {
        let error = ExecutorError::from(RunError::BindSourceMissing("/srv/images".into()));
        let text = "invalid mount config for type \"bind\": bind source path does not exist: /srv/images";
        assert_eq!((error.is_temporary(), error.to_string().as_str()), (false, text));
        assert_eq!(error.into_reason(), Reason::BindSourceMissing { path: "/srv/images".into() });
    }

    #[test]
    fn a_failed_pull_names_its_image_unless_the_disk_is_at_fault() {
        let error = of_pull("helper:2", &ImageError::Registry("busy".into()));
        assert!(error.is_temporary());
        assert_eq!(error.into_reason(), Reason::ImageUnavailable { image: "helper:2".into(), detail: "busy".into() });
        let source = std::io::Error::other("disk full").into();
        let error = of_pull("helper:2", &ImageError::Storage { context: "write /images/a".into(), source });
        assert_eq!(error.into_reason(), Reason::other("write /images/a: disk full"));
    }

    #[test]
    fn a_failed_start_has_the_exit_code_of_its_container() {
        for (recorded, exit_code) in [(Some(127), 127), (Some(0), 128), (None, 128)] {
            let error = of_start(ContainerError::StartFailed("no".into()).into(), recorded);
            assert_eq!(error.into_reason(), Reason::StartFailed { exit_code, detail: "no".into() });
        }
    }
}
