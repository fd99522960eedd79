//! How `skep apply` ends, and what it shows until then: on a terminal, in a pipe, as JSON, stopped, timed out, rolled back.

use std::path::PathBuf;
use std::process::Output;

use serde_json::Value;
use skep_tests::Lab;
use skep_tests::images::load_busybox;
use skep_tests::terminal::Terminal;

struct Files<'a> {
    lab: &'a Lab,
    dir: tempfile::TempDir,
}

impl Files<'_> {
    fn write(&self, text: &str) -> PathBuf {
        let path = self.dir.path().join("compose.yml");
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Applies `text` as a stack and returns the client's output.
    fn apply(&self, stack: &str, text: &str, more: &[&str]) -> Output {
        let path = self.write(text);
        let arguments = [&["apply", "--stack", stack, "-f", path.to_str().unwrap()], more].concat();
        self.lab.skep_command("m1", &arguments).output().unwrap()
    }

    /// Starts an apply on a terminal and returns while it runs.
    fn apply_on_terminal(&self, stack: &str, text: &str) -> Terminal {
        let path = self.write(text);
        let command = self.lab.skep_command("m1", &["apply", "--stack", stack, "-f", path.to_str().unwrap()]);
        let terminal = Terminal::start(&command).unwrap();
        terminal.resize(50, 200).unwrap();
        terminal
    }

    fn remove(&self, stack: &str) {
        self.lab.skep("m1", &format!("stack rm {stack}")).unwrap();
    }
}

fn texts(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

fn one(name: &str, rest: &str) -> String {
    format!("services:\n  {name}:\n    image: busybox:test\n    stop_grace_period: 0s\n    {rest}\n")
}

#[test]
#[ignore = "needs root"]
fn an_apply_shows_progress_and_reports_the_outcome_in_its_exit_code() {
    let lab = Lab::up(1, 0, &[]);
    load_busybox(&lab);
    let files = Files { lab: &lab, dir: tempfile::tempdir().unwrap() };
    progress_is_live_on_a_terminal_lines_in_a_pipe_and_json_on_request(&files);
    who_does_not_want_to_wait_does_not(&files);
    ctrl_c_while_waiting_leaves_the_rest_to_the_cluster(&files);
    a_crash_loop_ends_the_wait_and_so_does_a_timeout(&files);
    a_rolled_back_update_is_a_failure(&files);
    what_is_given_up_is_not_waited_for(&files);
    everything_that_is_missing_is_reported_at_once(&files);
    what_has_no_service_yet_can_be_removed(&files);
}

/// A service whose update is monitored just long enough to be observed.
fn brief(command: &str) -> String {
    one(
        "web",
        &format!("command: {command}\n    deploy: {{update_config: {{monitor: 1s}}, restart_policy: {{delay: 0s}}}}"),
    )
}

fn progress_is_live_on_a_terminal_lines_in_a_pipe_and_json_on_request(files: &Files<'_>) {
    let text = brief("sleep 1000000");
    let terminal = files.apply_on_terminal("shown", &text);
    terminal.shows("+ create service shown_web");
    // The progress bar is redrawn in place.
    terminal.shows("shown_web [");
    terminal.shows("1/1");
    let screen = terminal.screen();
    assert_eq!(terminal.end().code(), Some(0), "{screen}");
    assert!(screen.contains('\u{1b}'), "{screen:?}");

    // A dumb terminal gets plain lines.
    let path = files.write(&brief("sleep 1000002"));
    let mut command = files.lab.skep_command("m1", &["apply", "--stack", "shown", "-f", path.to_str().unwrap()]);
    let terminal = Terminal::start(command.env("TERM", "dumb")).unwrap();
    terminal.shows("shown_web: 1/1 tasks running");
    assert_eq!(terminal.end().code(), Some(0));

    let changed = brief("sleep 1000001");
    let (code, out, err) = texts(&files.apply("shown", &changed, &[]));
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("~ change service shown_web") && out.ends_with("stack shown: 1 to change\n"), "{out}");
    assert!(err.lines().any(|line| line == "shown_web: 1/1 tasks running") && !err.contains('\u{1b}'), "{err}");

    let (code, out, err) = texts(&files.apply("shown", &text, &["-o", "json"]));
    assert_eq!((code, err.as_str()), (Some(0), ""));
    let lines: Vec<Value> = out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines[0]["changes"].as_array().map(Vec::len), Some(1), "{out}");
    let last = lines.last().unwrap();
    assert_eq!(
        (&last["service"], &last["ready"], &last["wanted"]),
        (&"shown_web".into(), &1.into(), &1.into()),
        "{out}"
    );
    files.remove("shown");
}

fn who_does_not_want_to_wait_does_not(files: &Files<'_>) {
    // This service never converges, so an apply that waited would fail.
    let text = one("never", "command: 'true'\n    deploy: {placement: {constraints: [node.labels.x == y]}}");
    for flag in ["--wait=false", "-d"] {
        let (code, out, err) = texts(&files.apply("quick", &text, &[flag]));
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    }
    files.remove("quick");
}

fn ctrl_c_while_waiting_leaves_the_rest_to_the_cluster(files: &Files<'_>) {
    let text = one("slow", "command: [sh, -c, 'sleep 15; sleep 1000000']")
        + "    healthcheck: {test: [CMD, test, -e, /none], interval: 1s, retries: 1000}\n";
    let mut terminal = files.apply_on_terminal("left", &text);
    terminal.shows("left_slow [");
    terminal.type_in("\u{3}").unwrap();
    terminal.shows("and continues to apply them");
    assert_eq!(terminal.end().code(), Some(130));
    assert_eq!(texts(&files.apply("left", &text, &["-d"])).1, "stack left: no changes\n");
    files.remove("left");
}

fn a_crash_loop_ends_the_wait_and_so_does_a_timeout(files: &Files<'_>) {
    let text = one("bad", "command: [sh, -c, 'echo no such table; exit 7']\n    deploy: {restart_policy: {delay: 1s}}");
    let (code, _, err) = texts(&files.apply("late", &text, &[]));
    assert_eq!(code, Some(1), "{err}");
    for part in
        ["it keeps failing", "service late_bad: 0/1", "non-zero exit (7)", "last lines of its log:\n    no such table"]
    {
        assert!(err.contains(part), "{part}: {err}");
    }
    let nowhere = one("lost", "deploy: {placement: {constraints: [node.hostname==none]}}");
    let (code, _, err) = texts(&files.apply("late", &nowhere, &["--timeout", "1s"]));
    assert!(
        code == Some(1) && err.contains("not done after 1 s; the cluster continues\nservice late_lost: 0/1"),
        "{err}"
    );
    let (code, _, err) = texts(&files.apply("late", &text, &["--timeout", "soon"]));
    assert!(code == Some(1) && err.contains("--timeout soon: write a duration"), "{err}");
    files.remove("late");
}

fn a_rolled_back_update_is_a_failure(files: &Files<'_>) {
    let text = |command: &str| {
        let policy = "update_config: {failure_action: rollback, monitor: 3s}, restart_policy: {delay: 0s}";
        one("web", &format!("command: {command}\n    deploy: {{{policy}}}"))
    };
    assert_eq!(texts(&files.apply("back", &text("sleep 1000000"), &[])).0, Some(0));
    let (code, _, err) = texts(&files.apply("back", &text("[sh, -c, 'echo out of luck; exit 3']"), &[]));
    assert_eq!(code, Some(1), "{err}");
    assert!(err.contains("the update failed and was rolled back") && err.contains("    out of luck"), "{err}");
    files.lab.wait_for_running("m1", "back_web", 1);
    let (code, _, err) = texts(&files.apply("back", &text("[sh, -c, 'echo out of luck; exit 3']"), &[]));
    assert!(code == Some(1) && err.contains("was rolled back"), "the same file is tried again: {err}");
    let history = files.lab.skep("m1", "stack history back").unwrap();
    assert_eq!(history.matches("failed").count(), 1, "{history}");
    files.remove("back");
}

fn what_is_given_up_is_not_waited_for(files: &Files<'_>) {
    let text = one(
        "job",
        "command: [sh, -c, 'echo no such option; exit 64']\n    deploy: {mode: replicated-job, restart_policy: {condition: none}}",
    );
    // Far longer than it takes.
    let (code, _, err) = texts(&files.apply("over", &text, &["--timeout", "100s"]));
    assert_eq!(code, Some(1), "{err}");
    let expected_line = "over_job: 0/1 tasks completed, exited with 64: no such option";
    assert!(err.lines().any(|line| line == expected_line), "{err}");
    assert!(err.contains("its restart policy allows no further attempt") && !err.contains("not done after"), "{err}");
    files.remove("over");
    let create = ["service", "create", "--name", "once", "--mode", "replicated-job", "--restart-condition", "none"];
    let create = [&create[..], &["busybox:test", "sh", "-c", "exit 3"]].concat();
    let (code, _, err) = texts(&files.lab.skep_command("m1", &create).output().unwrap());
    assert!(code == Some(1) && err.contains("exited with 3; its restart policy allows no further attempt"), "{err}");
    files.lab.skep("m1", "service rm once").unwrap();
}

fn everything_that_is_missing_is_reported_at_once(files: &Files<'_>) {
    let text = "services:\n  web: {image: x, secrets: [a, b], networks: [n, o]}\nsecrets:\n  a: {external: true}\n  b: {external: true}\nnetworks:\n  n: {external: true}\n  o: {external: true}\n";
    for flag in ["--dry-run", "-d"] {
        let (code, _, err) = texts(&files.apply("none", text, &[flag]));
        assert_eq!(code, Some(1), "{err}");
        for place in [
            "compose.yml:4:3: the secret a",
            "compose.yml:5:3: the secret b",
            "compose.yml:7:3: network \"n\"",
            "compose.yml:8:3: network \"o\"",
        ] {
            assert!(err.contains(place), "{place}: {err}");
        }
    }
}

/// As after an apply that failed between the networks and the services.
fn what_has_no_service_yet_can_be_removed(files: &Files<'_>) {
    let label = "com.docker.stack.namespace=half";
    files.lab.docker("m1", &["network", "create", "-d", "overlay", "--label", label, "half_default"]).unwrap();
    files.remove("half");
    let left = files.lab.docker("m1", &format!("network ls -q --filter label={label}")).unwrap();
    assert_eq!(left, "");
    let error = files.lab.skep("m1", "stack rm half").unwrap_err().to_string();
    assert!(error.contains("nothing found in stack: half"), "{error}");
}
