//! Commands in a service's tasks and beside them, and the command that clients run for `ssh://`.

use std::io::{Read, Write};
use std::process::Stdio;

use skep_tests::terminal::Terminal;
use skep_tests::{Lab, images};

#[test]
#[ignore = "needs root"]
fn commands_run_in_a_task_or_in_a_new_one_like_it() {
    let lab = Lab::up(1, 1, &[]);
    images::load_busybox(&lab);
    lab.docker_with_input("m1", "secret create key -", "opens").expect("the secret is created");
    lab.docker("m1", "network create -d overlay back").expect("the network is created");
    lab.docker("m1", "service create -d --name db --network back skep/whoami").expect("db is created");
    let web = "service create -d --name web --network name=back,alias=site --secret key -p 8080:80 --replicas 2 \
        --constraint node.hostname==w1 -e SLOT={{.Task.Slot}} -e MODE=serve --stop-grace-period 0s \
        --log-driver json-file --log-opt max-size=10k --log-opt max-file=1 busybox:test sleep 600";
    lab.docker("m1", web).expect("web is created");
    lab.wait_for_running("m1", "web", 2);
    lab.wait_for_running("m1", "db", 1);
    let run = |start: &str, script: &str| {
        let words: Vec<_> = start.split(' ').chain(["sh", "-c", script]).collect();
        let output = lab.skep_command("m1", words.as_slice()).output().expect("skep runs");
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        (output.status.code(), out, err)
    };
    assert_eq!(run("service exec web", "echo $SLOT"), (Some(0), "1\n".into(), String::new()));
    assert_eq!(run("service exec --slot 2 web", "echo $SLOT; exit 3"), (Some(3), "2\n".into(), String::new()));
    assert!(run("service exec --node m1 web", "true").2.contains("no such task runs"));

    let script = "cat /run/secrets/key; echo \" $MODE\"; wget -qO /dev/null db && nslookup -type=a site | grep -c ^Name; echo bad >&2; exit 7";
    assert_eq!(run("service run -e MODE=migrate web", script), (Some(7), "opens migrate\n1\n".into(), "bad\n".into()));
    assert_eq!(run("service run web", "true"), (Some(0), String::new(), String::new()));
    assert_eq!(run("service exec web --", "echo $SLOT").1, "1\n");
    let (code, _, error) = run("service run --entrypoint /none web", "true");
    assert!(code == Some(127) && error.contains("/none"), "{code:?}: {error}");

    let mut cat = lab
        .skep_command("m1", "service run -i web cat")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("skep runs");
    cat.stdin.take().expect("it is a pipe").write_all(b"no line end").expect("it reads");
    assert_eq!(cat.wait_with_output().expect("it ends").stdout, b"no line end");
    let script = ["service", "run", "-it", "web", "sh", "-c", "printf 'name? '; read name; echo hello $name; exit 4"];
    let mut terminal = Terminal::start(&lab.skep_command("m1", &script)).expect("skep runs");
    terminal.shows("name? ");
    terminal.type_in("Ann\r").expect("it reads");
    terminal.shows("hello Ann");
    assert_eq!(terminal.end().code(), Some(4));

    // More than the service's log holds, not UTF-8, and with a restart of the node's daemon halfway.
    let script = "seq 20000 | gzip; seq 20000; sleep 3; seq 30000 | gzip";
    let expected = lab
        .skep_command("m1", ["service", "exec", "web", "sh", "-c", &script.replace("sleep", ":")].as_slice())
        .output();
    let mut command = lab.skep_command("m1", ["service", "run", "web", "sh", "-c", script].as_slice());
    let mut running = command.stdout(Stdio::piped()).spawn().expect("skep runs");
    let mut stdout = running.stdout.take().expect("it is a pipe");
    let mut output = vec![0; 100_000];
    stdout.read_exact(&mut output).expect("it prints");
    lab.lab(&["kill", "w1"]).and_then(|_| lab.lab(&["start", "w1"])).expect("w1 restarts");
    stdout.read_to_end(&mut output).expect("it prints");
    assert!(running.wait().expect("it ends").success() && output == expected.expect("skep runs").stdout);
    assert_eq!(lab.docker("m1", "service ls --format {{.Name}}").expect("they are listed"), "db\nweb\n");

    let mut dial = lab.skep_command("m1", "system dial-stdio");
    let mut dial = dial.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("skep runs");
    let mut input = dial.stdin.take().expect("it is a pipe");
    input.write_all(b"GET /_ping HTTP/1.0\r\n\r\n").expect("it reads");
    let mut answer = String::new();
    dial.stdout.take().expect("it is a pipe").read_to_string(&mut answer).expect("it answers");
    assert!(answer.ends_with("\r\n\r\nOK") && dial.wait().expect("it ends").success(), "{answer}");
}
