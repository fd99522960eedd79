//! Questions about a Dockerfile (`docker buildx build --call`, `--check`), answered without a build.

use std::fmt::Write;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;
use skep_backend::build::{BuildError, BuildErrorKind, BuildEvents, BuildRequest, Description, Question};
use skep_dockerfile::{Dockerfile, Error, Kind, Warning};

use super::context::definition;
use super::stage::Build;
use super::work_dir::WorkDir;
use super::{NodeBuilder, errors};

pub async fn describe(
    builder: &NodeBuilder,
    request: BuildRequest,
    question: Question,
) -> Result<Description, BuildError> {
    let root = &builder.builds.0.root;
    let work = WorkDir::new(root).map_err(|error| errors::io("making a directory for the build", &error))?;
    let definition = definition(&request, work.path()).await?;
    let name = definition.name.clone();
    let source = definition.source.clone();
    let parsed = Dockerfile::parse(&source);
    match question {
        Question::Lint => Ok(match Build::open(builder, request, BuildEvents::new(drop), work, definition) {
            Ok(build) => {
                let (warnings, error) = findings(&build).await;
                lint(&name, &source, &warnings, error)
            }
            Err(error) => lint(&name, &source, &[], Some(error)),
        }),
        Question::Targets => parsed.map(|file| targets(&file)).map_err(refuse),
        Question::Outline => {
            let file = parsed.map_err(refuse)?;
            let target = file.target(&request.target).map_err(refuse)?;
            Ok(outline(&file, target))
        }
    }
}

/// Of the target's stages, or of all without one.
async fn findings(build: &Build<'_>) -> (Vec<Warning>, Option<BuildError>) {
    let stages = match build.request.target.is_empty() {
        true => Ok((0..build.file.stages.len()).collect()),
        false => build.needed().map(|(_, needed)| needed),
    };
    match stages {
        Ok(stages) => (build.check(&stages, true).await, build.check_names(&stages).err()),
        Err(error) => (Vec::new(), Some(error)),
    }
}

fn refuse(error: Error) -> BuildError {
    BuildError::new(BuildErrorKind::Invalid, error.text)
}

fn range(lines: (u32, u32)) -> serde_json::Value {
    json!([{"start": {"line": lines.0, "character": 0}, "end": {"line": lines.1, "character": 0}}])
}

fn lint(name: &str, source: &[u8], found: &[Warning], error: Option<BuildError>) -> Description {
    let info = json!({"filename": name, "language": "Dockerfile", "data": BASE64_STANDARD.encode(source)});
    let mut text = String::new();
    let mut warnings = Vec::new();
    for warning in found {
        let _ = write!(
            text,
            "WARNING: {} - {}\n{}\n{}:{}\n\n",
            warning.rule,
            warning.url(),
            warning.text,
            name,
            warning.lines.0
        );
        warnings.push(json!({
            "ruleName": warning.rule,
            "description": warning.description,
            "url": warning.url(),
            "detail": warning.text,
            "location": {"sourceIndex": 0, "ranges": range(warning.lines)},
        }));
    }
    let mut answer = json!({"warnings": warnings, "sources": [info]});
    if let Some(error) = error {
        let lines = error.place.map_or((1, 1), |place| place.lines);
        let _ = writeln!(text, "ERROR: {}", error.text);
        answer["buildError"] = json!({"message": error.text, "location": {"sourceIndex": 0, "ranges": range(lines)}});
    }
    let is_clean = text.is_empty();
    if is_clean {
        text.push_str("Check complete, no warnings found.\n");
    }
    Description { text, json: answer.to_string(), status: i32::from(!is_clean) }
}

fn targets(file: &Dockerfile) -> Description {
    let mut text = String::from("TARGET\tBASE\n");
    let mut all = Vec::new();
    let last = file.stages.len() - 1;
    for (at, stage) in file.stages.iter().enumerate() {
        let mark = if at == last { " (default)" } else { "" };
        let _ = writeln!(text, "{}{mark}\t{}", stage.name, stage.image);
        let mut target = json!({"name": stage.name, "base": stage.image, "platform": stage.platform});
        if at == last {
            target["default"] = true.into();
        }
        all.push(target);
    }
    Description { text, json: json!({"targets": all}).to_string(), status: 0 }
}

fn outline(file: &Dockerfile, target: usize) -> Description {
    let mut text = String::from("BUILD ARG\tVALUE\n");
    let mut arguments = Vec::new();
    let stage = &file.stages[target];
    let own = stage.instructions.iter().filter_map(|instruction| match &instruction.kind {
        Kind::Arg(arguments) => Some(arguments.iter().map(|(name, value)| (name, value.as_ref()))),
        _ => None,
    });
    let global = file.arguments.iter().map(|argument| (&argument.name, argument.default.as_ref()));
    for (name, value) in global.chain(own.flatten()) {
        let value = value.map(String::as_str).unwrap_or_default();
        let _ = writeln!(text, "{name}\t{value}");
        arguments.push(json!({"name": name, "value": value}));
    }
    Description { text, json: json!({"name": stage.name, "args": arguments}).to_string(), status: 0 }
}
