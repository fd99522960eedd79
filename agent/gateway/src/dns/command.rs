//! A program of the admin's that changes the record. Its arguments are those of lego's provider `exec`, so scripts that
//! were written for Traefik fit. Address records use further actions, which `docs/reference/way-in.md` lists.

use std::process::Stdio;

use skep_backend::way_in::{DnsError, Update};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::addresses::{Entry, steps};
use super::{Record, RecordChange};

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Bytes of its standard error that are kept.
const MAX_OUTPUT: u64 = 4096;
/// Bytes of a list of records.
const MAX_LIST: u64 = 1 << 20;

pub async fn change(program: &str, record: &Record<'_>, change: RecordChange) -> Result<(), DnsError> {
    let action = if change == RecordChange::Add { "present" } else { "cleanup" };
    run(program, action, &[&format!("{}.", record.name), record.value], record.secret, Stdio::null()).await.map(drop)
}

pub async fn list(program: &str, secret: &str, name: &str) -> Result<Vec<Entry>, DnsError> {
    parse_list(&run(program, "list", &[&format!("{name}.")], secret, Stdio::piped()).await?)
}

pub async fn write(program: &str, secret: &str, name: &str, update: &Update) -> Result<(), DnsError> {
    for (change, entry) in steps(&list(program, secret, name).await?, update) {
        let action = if change == RecordChange::Add { "add" } else { "remove" };
        let (kind, value) = entry.kind_and_value();
        let ttl = update.ttl_seconds.to_string();
        run(program, action, &[&format!("{name}."), kind, &value, &ttl], secret, Stdio::null()).await?;
    }
    Ok(())
}

/// A script that knows only DNS-01 may succeed without output. That must not count as a name without records.
fn parse_list(text: &str) -> Result<Vec<Entry>, DnsError> {
    let mut lines = text.trim().lines();
    if lines.next_back() != Some("end") {
        return Err(DnsError::CommandNoList);
    }
    let records = lines.filter_map(|line| line.trim().split_once(char::is_whitespace));
    records.filter_map(|(kind, value)| Entry::parse(kind, value.trim()).transpose()).collect()
}

/// Returns its standard output if `out` is a pipe. Its standard error goes only to the daemon's log: the reason of a
/// failure is shown to viewers.
async fn run(program: &str, action: &str, arguments: &[&str], secret: &str, out: Stdio) -> Result<String, DnsError> {
    let mut command = Command::new(program);
    command.arg(action).args(arguments).env_clear().env("PATH", PATH).current_dir("/");
    command.stdin(Stdio::piped()).stdout(out).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| DnsError::CommandStart { program: program.to_owned(), error })?;
    let (mut input, mut errors) = child.stdin.take().zip(child.stderr.take()).expect("both are pipes");
    let mut output = Vec::new();
    let write = async move {
        // It need not read the secret.
        _ = input.write_all(secret.as_bytes()).await;
    };
    let read = async {
        _ = (&mut errors).take(MAX_OUTPUT).read_to_end(&mut output).await;
        _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
    };
    let pipe = child.stdout.take();
    let printed = async move {
        let mut text = String::new();
        let Some(pipe) = pipe else { return Ok(text) };
        pipe.take(MAX_LIST).read_to_string(&mut text).await.map(|_| text)
    };
    let (status, (), (), printed) = tokio::join!(child.wait(), write, read, printed);
    let status = status.map_err(|error| DnsError::CommandWait { program: program.to_owned(), error })?;
    if status.success() {
        return printed.map_err(|error| DnsError::CommandOutput { program: program.to_owned(), error });
    }
    let output = String::from_utf8_lossy(&output);
    let output = if secret.trim().is_empty() { output } else { output.replace(secret.trim(), "…").into() };
    tracing::warn!(program, ?output, "the DNS provider's command has failed");
    Err(DnsError::CommandFailed { program: program.to_owned(), action: action.to_owned(), status })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_list_counts() {
        let entries = vec![Entry::Address([192, 0, 2, 1].into()), Entry::Owner("a".into())];
        assert_eq!(parse_list("A 192.0.2.1\nTXT v=spf1 -all\nTXT \"skep-cluster=a\"\nend\n").unwrap(), entries);
        assert_eq!(parse_list("end\n").unwrap(), Vec::new());
        for wrong in ["", "A 192.0.2.1\n", "A what\nend\n"] {
            assert!(parse_list(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn the_program_gets_the_record_as_arguments_and_the_secret_as_input() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("hook").display().to_string();
        let calls = dir.path().join("calls");
        let script = format!("#!/bin/sh\necho \"$* $(cat)\" >>{}\n[ $1 = present ]", calls.display());
        // Another process writes it: a file that a forking test still has open could not be executed.
        let written = Command::new("sh").args(["-c", "echo \"$1\" >$0 && chmod +x $0", &program, &script]).status();
        assert!(written.await.unwrap().success());
        let record = Record::example("-a_b", "key");
        change(&program, &record, RecordChange::Add).await.unwrap();
        assert!(
            change(&program, &record, RecordChange::Remove)
                .await
                .unwrap_err()
                .to_string()
                .contains("cleanup has failed")
        );
        let expected = "present _acme-challenge.example.com. -a_b key\ncleanup _acme-challenge.example.com. -a_b key\n";
        assert_eq!(std::fs::read_to_string(calls).unwrap(), expected);
        assert!(
            change(&format!("{program}2"), &record, RecordChange::Add)
                .await
                .unwrap_err()
                .to_string()
                .contains("cannot run")
        );
    }
}
