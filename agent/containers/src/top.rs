//! `docker top`, with options that the node's ps(1) reads.

use std::process::Output;

use skep_backend::EngineError;
use skep_proto::model::ContainerId;
use tokio::process::Command;

use super::{NodeEngine, errors};

/// Column titles, and a row for each process.
type Table = (Vec<String>, Vec<Vec<String>>);

impl NodeEngine {
    pub(super) async fn top(&self, id: ContainerId, options: &str) -> Result<Table, EngineError> {
        let (titles, rows) = self.runner.containers.top(id).map_err(errors::container)?;
        if ["", "-ef"].contains(&options) {
            let users = tokio::fs::read_to_string("/etc/passwd").await.unwrap_or_default();
            return Ok((titles, rows.into_iter().map(|row| with_user(row, &users)).collect()));
        }
        let at = titles.iter().position(|title| title == "PID").expect("the engine's list has process ids");
        let pids: Vec<&str> = rows.iter().filter_map(|row| row.get(at).map(String::as_str)).collect();
        let options: Vec<&str> = options.split_ascii_whitespace().collect();
        let chosen = format!("-q{}", pids.join(","));
        let mut output = run_ps(&[&options[..], &[chosen.as_str()]].concat()).await?;
        if !output.status.success() {
            // Some options (`f`, `-C`) cannot be combined with a list of processes.
            output = run_ps(&options).await?;
        }
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            let text = text.lines().find(|line| !line.trim().is_empty()).unwrap_or("without a reason");
            return Err(EngineError::Invalid(format!("ps {}: {}", options.join(" "), text.trim())));
        }
        rows_of(&String::from_utf8_lossy(&output.stdout), &pids)
    }
}

/// Replaces the user's number, which is in the first column, by the name that the node has for it (passwd(5)).
fn with_user(mut row: Vec<String>, users: &str) -> Vec<String> {
    let number = row.first().cloned().unwrap_or_default();
    let is_meant = |fields: &Vec<&str>| fields.get(2) == Some(&number.as_str());
    let found = users.lines().map(|line| line.split(':').collect::<Vec<_>>()).find(is_meant);
    if let (Some(user), Some(fields)) = (row.first_mut(), found) {
        fields[0].clone_into(user);
    }
    row
}

async fn run_ps(arguments: &[&str]) -> Result<Output, EngineError> {
    let output = Command::new("ps").args(arguments).output().await;
    output.map_err(|error| errors::internal("docker top with options needs ps on the node (package procps)", error))
}

/// The rows of these processes (moby `daemon/top_unix.go`, `parsePSOutput`).
fn rows_of(text: &str, pids: &[&str]) -> Result<Table, EngineError> {
    let mut lines = text.lines().map(|line| line.split_ascii_whitespace().map(str::to_owned).collect::<Vec<_>>());
    let titles = lines.next().unwrap_or_default();
    let at = titles.iter().position(|title| title == "PID");
    let at = at.ok_or_else(|| EngineError::Invalid("Couldn't find PID field in ps output".to_owned()))?;
    let is_meant = |row: &Vec<String>| row.get(at).is_some_and(|pid| pids.contains(&pid.as_str()));
    let rows = lines.filter(is_meant).map(|mut row| {
        // The last column may contain blanks.
        let rest = row.split_off(row.len().min(titles.len() - 1));
        row.push(rest.join(" "));
        row
    });
    let rows = rows.collect();
    Ok((titles, rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_shown_by_their_names_on_the_node() {
        let users = "root:x:0:0:root:/root:/bin/sh\nwww-data:x:33:33::/var/www:/bin/false\n";
        let shown = |uid: &str| with_user(vec![uid.to_owned(), "1".to_owned()], users).remove(0);
        assert_eq!((shown("33").as_str(), shown("0").as_str(), shown("7").as_str()), ("www-data", "root", "7"));
    }

    #[test]
    fn only_the_containers_processes_are_shown_with_their_whole_command() {
        let text = "  PID COMMAND\n    1 init\n   42 sleep 1d  x\n";
        let (titles, rows) = rows_of(text, &["42"]).unwrap();
        assert_eq!(
            (titles, rows),
            (vec!["PID".into(), "COMMAND".into()], vec![vec!["42".into(), "sleep 1d x".into()]])
        );
        assert!(rows_of("COMMAND\ninit\n", &["1"]).unwrap_err().to_string().contains("PID field"));
    }
}
