use parking_lot::Mutex;
use tokio::process::Command;

use super::*;
use crate::worker;

/// Not a test: the program of the workers below, which would wait for a job if it ran by itself.
#[test]
fn child() {
    if std::env::var_os("SKEP_TEST_WORKER").is_some() {
        // The test harness may have begun a line.
        std::io::Write::write_all(&mut std::io::stdout(), b"\n").unwrap();
        _ = worker::main();
    }
}

fn command() -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "tests::worker::child"]).env("SKEP_TEST_WORKER", "1");
    command
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]);
    command
}

#[tokio::test]
async fn a_worker_reports_progress_and_its_result() {
    let world = World::new();
    let seen = Mutex::new((0, 0));
    world.write("file", "12345");
    let job = Job::Save(world.request(1));
    let outcome = worker::run(command(), &world.repository, &job, |bytes, size| *seen.lock() = (bytes, size));
    assert_eq!(outcome.await, Ok(Outcome::Saved(world.save(1))));
    assert_eq!(*seen.lock(), (5, 5));
}

#[tokio::test]
async fn an_error_keeps_its_kind_and_a_crash_becomes_one() {
    let world = World::new();
    let job = LIST;
    let run = |script| worker::run(shell(script), &world.repository, &job, |_, _| {});
    assert!(run(r#"echo '{"Ended":{"Err":{"Changed":{"path":"a"}}}}'"#).await.unwrap_err().is_changed());
    let message = "the backup process failed: it ended without a result (exit status: 3): oh";
    assert_eq!(run("echo oh >&2; exit 3").await.unwrap_err().to_string(), message);
}

#[tokio::test]
async fn a_worker_ends_when_its_input_closes() {
    use std::process::Stdio;
    let mut world = World::new();
    // It never answers, so the job would wait for minutes.
    let _listener = UnixListener::bind(world.at("socket")).unwrap();
    world.repository.storage = Storage::Socket(world.at("socket"));
    fs::write(world.at("order"), serde_json::to_vec(&(&world.repository, LIST)).unwrap()).unwrap();
    let child = command().stdin(fs::File::open(world.at("order")).unwrap()).stdout(Stdio::piped()).spawn().unwrap();
    let output = child.wait_with_output().await.unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("it was cancelled"));
}

#[test]
fn the_future_can_be_spawned() {
    fn is_send(_: impl Send) {}
    is_send(worker::run(command(), &World::new().repository, &LIST, |_, _| {}));
}
