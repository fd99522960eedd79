//! The progress of a build for several platforms.

use std::sync::Arc;

use skep_backend::build::{BuildEvent, BuildEvents, BuildStep, Progress, StepId, Warning};

use crate::builds::Build;

/// Numbers of steps for each platform.
const STEPS: StepId = 1 << 20;

/// Reports the steps of one of several platforms, whose name is in theirs.
pub fn events(build: &Arc<Build>, number: usize, platform: &str) -> BuildEvents {
    let build = build.clone();
    let platform = platform.to_owned();
    let first = StepId::try_from(number).unwrap_or_default().saturating_mul(STEPS);
    BuildEvents::new(move |event| build.progress.add(of_platform(event, first, &platform)))
}

fn of_platform(event: BuildEvent, first: StepId, platform: &str) -> BuildEvent {
    match event {
        BuildEvent::Step(step) => {
            let name = match step.name.strip_prefix('[').filter(|rest| !rest.starts_with("internal")) {
                Some(rest) => format!("[{platform} {rest}"),
                None => step.name,
            };
            let inputs = step.inputs.iter().map(|input| input + first).collect();
            BuildEvent::Step(BuildStep { id: step.id + first, name, inputs, ..step })
        }
        BuildEvent::Progress(part) => BuildEvent::Progress(Progress { step: part.step + first, ..part }),
        BuildEvent::Log { step, at, is_error, data } => BuildEvent::Log { step: step + first, at, is_error, data },
        BuildEvent::Warning(warning) => BuildEvent::Warning(Warning { step: warning.step + first, ..warning }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_of_platforms_have_numbers_and_names_of_their_own() {
        let step = |id, name: &str, inputs| {
            BuildEvent::Step(BuildStep { id, name: name.into(), inputs, ..BuildStep::default() })
        };
        let shown = |name: &str| of_platform(step(2, name, vec![1]), STEPS, "linux/arm64");
        assert_eq!(shown("[build 1/2] RUN a"), step(STEPS + 2, "[linux/arm64 build 1/2] RUN a", vec![STEPS + 1]));
        assert_eq!(shown("[internal] load"), step(STEPS + 2, "[internal] load", vec![STEPS + 1]));
    }
}
