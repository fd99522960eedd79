//! Shows the answer of `POST /build`.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use http::Response;
use hyper::body::Incoming;
use skep_docker_json::types::image::{Aux, BuildFact, Progress};

use crate::client::{for_each_line, parse};

pub struct Outcome {
    /// That of a command that failed.
    pub code: ExitCode,
    pub error: String,
    /// Only builds for a stack have any.
    pub facts: Vec<BuildFact>,
}

#[derive(serde::Deserialize)]
struct LineWithFact {
    skep: BuildFact,
}

/// Prints the output of a build.
pub async fn follow(
    answer: Response<Incoming>,
    iidfile: Option<&Path>,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Outcome> {
    let mut id = String::new();
    let mut failure = None;
    let mut facts = Vec::new();
    let take = |line: &[u8]| {
        let Progress { stream, aux, error, error_detail, .. } = parse(line)?;
        facts.extend(serde_json::from_slice(line).map(|LineWithFact { skep }| skep));
        if !error.is_empty() {
            eprintln!("{error}");
            let code = error_detail.and_then(|detail| u8::try_from(detail.code?).ok());
            failure = Some((code.filter(|code| *code > 0).unwrap_or(1), error));
        }
        if let Some(Aux::Image { id: built }) = aux {
            id = built;
        }
        if stream.starts_with("sha256:") {
            stream.trim().clone_into(&mut id);
        }
        out.write_all(stream.as_bytes()).and_then(|()| out.flush()).context("writing the output")
    };
    for_each_line(answer, take).await?;
    if let Some((code, error)) = failure {
        return Ok(Outcome { code: ExitCode::from(code), error, facts });
    }
    if let Some(file) = iidfile {
        std::fs::write(file, &id).with_context(|| format!("writing {}", file.display()))?;
    }
    Ok(Outcome { code: ExitCode::SUCCESS, error: String::new(), facts })
}
