//! Log drivers: what arrives at receivers that fail, and what `docker logs` shows meanwhile.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skep_tests::images::load_busybox;
use skep_tests::{Lab, TIMEOUT, eventually};

/// A syslog server.
struct Receiver(BufReader<TcpStream>);

impl Receiver {
    /// Waits for a connection that carries lines; the connectivity check before a container starts sends none.
    fn accept(listener: &TcpListener) -> Self {
        loop {
            let (stream, _) = listener.accept().unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            let mut reader = BufReader::new(stream);
            if !reader.fill_buf().unwrap().is_empty() {
                return Self(reader);
            }
        }
    }

    /// The text of the next message, without its header.
    fn next(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.trim_end().split_once("]: ").unwrap_or_else(|| panic!("no message: {line:?}")).1.to_owned()
    }

    fn expect(&mut self, numbers: std::ops::RangeInclusive<u32>) {
        for number in numbers {
            assert_eq!(self.next(), number.to_string());
        }
    }
}

/// The files of a container's log.
fn log_files(lab: &Lab, name: &str) -> Vec<(PathBuf, u64)> {
    let id = lab.inspect("m1", "container", name).unwrap()["Id"].as_str().unwrap().to_owned();
    let files = std::fs::read_dir(lab.daemon_root("m1").join("containers").join(id)).unwrap();
    let files = files.filter_map(|file| Some((file.as_ref().ok()?.path(), file.as_ref().ok()?.metadata().ok()?.len())));
    files.filter(|(path, _)| path.to_string_lossy().contains("-json.log")).collect()
}

#[test]
#[ignore = "needs root"]
fn lines_reach_a_syslog_server_once_though_it_and_the_daemon_restart() {
    let lab = Lab::up(1, 0, &[]);
    load_busybox(&lab);
    let listener = TcpListener::bind((lab.gateway(), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    // The container writes two seconds after the trigger, while the daemon is down.
    let script = "while [ ! -e /go ]; do sleep 0.1; done; sleep 2; seq 301 400; sleep 1000";
    let options = format!("--log-driver syslog --log-opt syslog-address=tcp://{address} --log-opt tag={{{{.Name}}}}");
    lab.docker("m1", &format!("run -d --name box --init {options} busybox:test sh -c '{script}'")).unwrap();
    let write = |from: u32, to: u32| {
        let command = format!("exec box sh -c 'seq {from} {to} >/proc/1/fd/1'");
        lab.docker("m1", &command).unwrap();
    };
    write(1, 100);
    let mut receiver = Receiver::accept(&listener);
    receiver.expect(1..=100);

    drop((receiver, listener));
    write(101, 200);
    let listener = TcpListener::bind(address).unwrap();
    let mut receiver = Receiver::accept(&listener);
    receiver.expect(101..=200);

    write(201, 300);
    receiver.expect(201..=300);
    eventually("the daemon has saved how far it is", || {
        let files = log_files(&lab, "box");
        let (path, _) =
            files.iter().find(|(path, _)| path.extension().is_some_and(|e| e == "sent")).context("no file")?;
        ensure!(std::fs::read_to_string(path)?.trim_end().ends_with("000300"), "not yet");
        Ok(())
    });
    let (log, _) = log_files(&lab, "box").into_iter().find(|(path, _)| path.extension().unwrap() == "log").unwrap();
    lab.docker("m1", "exec box touch /go").unwrap();
    lab.lab("kill m1").unwrap();
    eventually("the container has written", || {
        ensure!(std::fs::read_to_string(&log)?.contains("\"400\\n\""), "not yet");
        Ok(())
    });
    lab.lab("start m1").unwrap();
    Receiver::accept(&listener).expect(301..=400);

    let all: String = (1..=400).map(|n| format!("{n}\n")).collect();
    assert_eq!(lab.docker("m1", "logs box").unwrap(), all);
}

#[test]
#[ignore = "needs root"]
fn a_dead_receiver_neither_stops_a_container_nor_fills_the_disk() {
    const LINES: u64 = 200_000;
    let lab = Lab::up(1, 0, &[]);
    load_busybox(&lab);
    let listener = TcpListener::bind((lab.gateway(), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let cache = "--log-opt cache-max-size=1m --log-opt cache-max-file=3 --log-opt cache-compress=false";
    let options = format!("--log-driver syslog --log-opt syslog-address=tcp://{address} {cache}");
    // 100 MB, when a file appears.
    let program = format!("BEGIN {{ for (i = 1; i <= {LINES}; i++) printf \"%d %0490d\\n\", i, 0 }}");
    let script = "while [ ! -e /go ]; do sleep 0.1; done; awk \"$PROGRAM\"";
    let run = ["run", "-d", "--name", "box", "--env", &format!("PROGRAM={program}")];
    let words: Vec<&str> =
        run.into_iter().chain(options.split(' ')).chain(["busybox:test", "sh", "-c", script]).collect();
    lab.docker("m1", &words[..]).unwrap();
    drop(listener);
    lab.docker("m1", "exec box touch /go").unwrap();
    assert_eq!(lab.docker("m1", "wait box").unwrap().trim(), "0");
    let size: u64 = log_files(&lab, "box").iter().map(|(_, len)| len).sum();
    assert!(size < 4 << 20, "the log has {size} bytes");

    let listener = TcpListener::bind(address).unwrap();
    let mut receiver = Receiver::accept(&listener);
    let number = |text: String| text.split(' ').next().unwrap().parse::<u64>().unwrap();
    let first = number(receiver.next());
    for expected in first + 1..=LINES {
        assert_eq!(number(receiver.next()), expected);
    }
    let lost = format!("lines={}", first - 1);
    eventually("the daemon says how many lines are lost", || {
        let logs = lab.logs();
        ensure!(logs.lines().any(|line| line.contains("were not sent") && line.contains(&lost)), "no {lost}");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn options_defaults_and_other_drivers_are_as_in_docker() {
    let lab = Lab::up(1, 0, &["--daemon-arg=--log-driver=local", "--daemon-arg=--log-opt=max-file=4"]);
    load_busybox(&lab);
    assert_eq!(lab.docker("m1", "info -f {{.LoggingDriver}}").unwrap().trim(), "local");
    lab.docker("m1", "run --name plain busybox:test true").unwrap();
    let shown = lab.inspect("m1", "container", "plain").unwrap();
    assert_eq!(shown["HostConfig"]["LogConfig"], json!({"Type": "local", "Config": {"max-file": "4"}}));

    let options = "--log-driver json-file --log-opt labels=team --log-opt env-regex=^MO --log-opt tag={{.Name}}/x";
    lab.docker("m1", &format!("run --name json {options} --label team=blue -e MODE=a busybox:test echo hi")).unwrap();
    assert_eq!(lab.docker("m1", "logs --details json").unwrap(), "MODE=a,tag=json%2Fx,team=blue hi\n");

    let options = "--log-driver json-file --log-opt max-size=100k --log-opt max-file=9 --log-opt compress=true";
    lab.docker("m1", &format!("run -d --name gz {options} busybox:test sh -c 'seq 1 5000; sleep 1000'")).unwrap();
    eventually("old files are compressed", || {
        let files = log_files(&lab, "gz");
        let compressed = files.iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "gz")).count();
        ensure!(compressed >= 2 && compressed + 1 == files.len(), "{files:?}");
        Ok(())
    });
    let all: String = (1..=5000).map(|n| format!("{n}\n")).collect();
    assert_eq!(lab.docker("m1", "logs gz").unwrap(), all);
    assert_eq!(lab.docker("m1", "logs --tail 4000 gz").unwrap(), all[all.len() - 20_000..]);

    let gelf = UdpSocket::bind((lab.gateway(), 0)).unwrap();
    gelf.set_read_timeout(Some(TIMEOUT)).unwrap();
    let options =
        format!("--log-opt gelf-address=udp://{} --log-opt gelf-compression-type=none", gelf.local_addr().unwrap());
    let mut packet = [0; 2000];
    let mut next = || {
        let len = gelf.recv(&mut packet).unwrap();
        serde_json::from_slice::<Value>(&packet[..len]).unwrap()
    };
    // The last line of a container that is removed at its end arrives, too.
    lab.docker("m1", &format!("run --rm --name gelf --log-driver gelf {options} busybox:test echo hello")).unwrap();
    let message = next();
    assert_eq!((&message["short_message"], &message["_container_name"]), (&json!("hello"), &json!("gelf")));
    lab.docker(
        "m1",
        &format!("service create -d --name web --log-driver gelf {options} busybox:test sh -c 'echo task; sleep 1000'"),
    )
    .unwrap();
    assert_eq!(next()["short_message"], "task");
    eventually("docker service logs shows the line", || {
        let logs = lab.docker("m1", "service logs --raw web")?;
        ensure!(logs == "task\n", "{logs:?}");
        Ok(())
    });

    let port = TcpListener::bind((lab.gateway(), 0)).unwrap().local_addr().unwrap();
    for (options, words) in [
        ("--log-driver splunk".to_owned(), "no log driver named 'splunk' is registered".to_owned()),
        ("--log-opt colour=red".to_owned(), "unknown log opt 'colour' for local log driver".to_owned()),
        (
            format!("--log-driver syslog --log-opt syslog-address=tcp://{port}"),
            format!("failed to initialize logging driver: dial tcp {port}: connect: connection refused"),
        ),
        (format!("--log-driver fluentd --log-opt fluentd-address={port}"), "connection refused".to_owned()),
    ] {
        let error = lab.docker("m1", &format!("run --rm {options} busybox:test true")).unwrap_err().to_string();
        assert!(error.contains(&words), "{options}: {error}");
    }
}
