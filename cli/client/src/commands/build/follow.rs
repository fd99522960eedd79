//! Shows the answer of `POST /build`.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use http::Response;
use hyper::body::Incoming;
use skep_docker_json::types::image::{Aux, Progress};

use crate::client::{for_each_line, parse};

/// Prints the output of a build. The exit code is that of a command that failed.
pub async fn follow(
    answer: Response<Incoming>,
    iidfile: Option<&Path>,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<ExitCode> {
    let (mut id, mut failure) = (String::new(), None);
    let take = |line: &[u8]| {
        let Progress { stream, aux, error, error_detail, .. } = parse(line)?;
        if !error.is_empty() {
            eprintln!("{error}");
            let code = error_detail.and_then(|detail| u8::try_from(detail.code?).ok());
            failure = Some(code.filter(|code| *code > 0).unwrap_or(1));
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
    if let Some(code) = failure {
        return Ok(ExitCode::from(code));
    }
    if let Some(file) = iidfile {
        std::fs::write(file, &id).with_context(|| format!("writing {}", file.display()))?;
    }
    Ok(ExitCode::SUCCESS)
}
