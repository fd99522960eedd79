//! A program of the admin's that changes the record. Its arguments are those of lego's provider `exec`, so scripts that
//! were written for Traefik fit.

use std::process::Stdio;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::{Change, Record};

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Bytes of its standard error that are kept.
const MAX_OUTPUT: u64 = 4096;

/// What it prints goes only to the daemon's log: the reason of a failure is shown to viewers.
pub async fn change(program: &str, record: &Record<'_>, change: Change) -> Result<(), String> {
    let action = if change == Change::Add { "present" } else { "cleanup" };
    let mut command = Command::new(program);
    command.args([action, &format!("{}.", record.name), record.value]).env_clear().env("PATH", PATH).current_dir("/");
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| format!("the leader cannot run {program}: {error}"))?;
    let (mut input, mut errors) = child.stdin.take().zip(child.stderr.take()).expect("both are pipes");
    let mut output = Vec::new();
    let write = async move {
        // It need not read the secret.
        _ = input.write_all(record.secret.as_bytes()).await;
    };
    let read = async {
        _ = (&mut errors).take(MAX_OUTPUT).read_to_end(&mut output).await;
        _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
    };
    let (status, (), ()) = tokio::join!(child.wait(), write, read);
    let status = status.map_err(|error| format!("the leader cannot wait for {program}: {error}"))?;
    if status.success() {
        return Ok(());
    }
    let output = String::from_utf8_lossy(&output);
    let output =
        if record.secret.trim().is_empty() { output } else { output.replace(record.secret.trim(), "…").into() };
    tracing::warn!(program, ?output, "the command for DNS-01 has failed");
    Err(format!("{program} {action} has failed ({status}); the leader's log has its output"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_program_gets_the_record_as_arguments_and_the_secret_as_input() {
        let dir = tempfile::tempdir().unwrap();
        let (program, calls) = (dir.path().join("hook").display().to_string(), dir.path().join("calls"));
        let script = format!("#!/bin/sh\necho \"$* $(cat)\" >>{}\n[ $1 = present ]", calls.display());
        // Another process writes it: a file that a forking test still has open could not be executed.
        let written = Command::new("sh").args(["-c", "echo \"$1\" >$0 && chmod +x $0", &program, &script]).status();
        assert!(written.await.unwrap().success());
        let record = Record::example("-a_b", "key");
        assert_eq!(change(&program, &record, Change::Add).await, Ok(()));
        assert!(change(&program, &record, Change::Remove).await.unwrap_err().contains("cleanup has failed"));
        let expected = "present _acme-challenge.example.com. -a_b key\ncleanup _acme-challenge.example.com. -a_b key\n";
        assert_eq!(std::fs::read_to_string(calls).unwrap(), expected);
        assert!(change(&format!("{program}2"), &record, Change::Add).await.unwrap_err().contains("cannot run"));
    }
}
