//! Runs one job in a worker process, for trials with a real server and with the stock restic.
//!
//! ```text
//! job password
//! RECOVERY_PASSWORD=... job '{"Folder":"/tmp/target"}' volumes/db '{"List":{"latest":""}}'
//! ```
//!
//! The arguments are a `Storage`, a repository's path and a `Job`.

use std::error::Error;
use std::process::ExitCode;

use skep_backup::{Repository, worker};
use skep_identity::recovery::RecoveryPassword;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match &arguments[..] {
        [word] if word == "worker" => return worker::main(),
        [word] if word == "password" => Ok(RecoveryPassword::generate(&mut rand::rng()).as_str().to_owned()),
        [storage, path, job] => run(storage, path, job),
        _ => Err("usage: job password | job STORAGE PATH JOB".into()),
    };
    match result {
        Ok(text) => println!("{text}"),
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

#[tokio::main(flavor = "current_thread")]
async fn run(storage: &str, path: &str, job: &str) -> Result<String, Box<dyn Error>> {
    let password: RecoveryPassword = std::env::var("RECOVERY_PASSWORD")?.parse()?;
    let repository = Repository { storage: serde_json::from_str(storage)?, path: path.into(), key: password.key(path) };
    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    command.arg("worker");
    let outcome = worker::run(command, &repository, &serde_json::from_str(job)?, |_, _| {}).await?;
    Ok(serde_json::to_string(&outcome)?)
}
