//! Asks a credential helper of this node for a login (docker/docker-credential-helpers, "Development").

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde::Deserialize;
use skep_proto::model::registry_auth::Login;
use skep_proto::model::repository::Confidential;
use skep_proto::reference::DEFAULT_REGISTRY;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// A helper asks its cloud, which usually answers within a second.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Characters of a helper's complaint that are shown.
const MAX_REASON: usize = 200;
/// The name under which helpers know Docker Hub.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

#[derive(Debug, thiserror::Error)]
pub enum HelperError {
    #[error("{0:?} is not the name of a credential helper: give the NAME of docker-credential-NAME")]
    Name(String),
    #[error("{0} is not in the PATH of the manager's daemon: install it on every manager")]
    Missing(String),
    #[error("{program} has failed: {reason}")]
    Failed { program: String, reason: String },
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    username: String,
    secret: String,
}

/// The login with the user and password that its helper gives now.
pub async fn renewed(login: &Login) -> Result<Login, HelperError> {
    // A name and no path, so that only installed helpers can run.
    if !login.helper.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b)) {
        return Err(HelperError::Name(login.helper.clone()));
    }
    ask(&format!("docker-credential-{}", login.helper), login).await
}

async fn ask(program: &str, login: &Login) -> Result<Login, HelperError> {
    let failed = |reason: String| HelperError::Failed { program: program.to_owned(), reason };
    let server = if login.registry == DEFAULT_REGISTRY { DOCKER_HUB } else { &login.registry };
    let output = match tokio::time::timeout(TIMEOUT, run(program, server)).await {
        Ok(Ok(output)) => output,
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => return Err(HelperError::Missing(program.into())),
        Ok(Err(error)) => return Err(failed(error.to_string())),
        Err(_) => return Err(failed(format!("no answer within {} s", TIMEOUT.as_secs()))),
    };
    if !output.status.success() {
        return Err(failed(complaint(&output)));
    }
    // The parser's error could quote the secret.
    let answer = serde_json::from_slice::<Answer>(&output.stdout).ok();
    let Some(Answer { username, secret }) =
        answer.filter(|found| !found.username.is_empty() && !found.secret.is_empty())
    else {
        return Err(failed("its answer is no JSON with Username and Secret".into()));
    };
    Ok(Login { user: username, password: Confidential(secret), failure: String::new(), ..login.clone() })
}

async fn run(program: &str, server: &str) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take()
        && let Err(error) = stdin.write_all(server.as_bytes()).await
        // It may have ended without reading; its output says why.
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(error);
    }
    child.wait_with_output().await
}

/// The protocol puts an error on standard output, but scripts use standard error.
fn complaint(output: &Output) -> String {
    let said = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    match said.iter().find_map(|text| text.trim().lines().last()) {
        Some(line) => line.chars().filter(|c| !c.is_control()).take(MAX_REASON).collect(),
        None => output.status.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/docker-credential-test");

    fn login(registry: &str) -> Login {
        Login { registry: registry.into(), helper: "test".into(), failure: "earlier".into(), ..Login::default() }
    }

    #[tokio::test]
    async fn a_helper_is_asked_for_the_registry() {
        let password = Confidential("for good.test".into());
        let expected = Login { user: "AWS".into(), password, failure: String::new(), ..login("good.test") };
        assert_eq!(ask(PROGRAM, &login("good.test")).await.unwrap(), expected);
    }

    #[tokio::test]
    async fn a_failure_is_told_in_the_helpers_words_and_without_secrets() {
        let error = async |registry| ask(PROGRAM, &login(registry)).await.unwrap_err().to_string();
        assert_eq!(error("other.test").await, format!("{PROGRAM} has failed: credentials not found"));
        assert_eq!(
            error("plain.test").await,
            format!("{PROGRAM} has failed: its answer is no JSON with Username and Secret")
        );
    }

    #[tokio::test]
    async fn only_an_installed_helper_runs() {
        let with = |helper: &str| Login { helper: helper.into(), ..login("good.test") };
        assert!(matches!(renewed(&with("x/../y")).await, Err(HelperError::Name(_))));
        assert!(matches!(renewed(&with("not-installed")).await, Err(HelperError::Missing(_))));
    }
}
