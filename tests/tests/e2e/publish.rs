//! The forms of `docker run -p` with the stock client: which ports open, how they are shown, and Docker's error
//! messages.

use skep_tests::Lab;

const WHOAMI: &str = "skep/whoami:latest";

fn run(lab: &Lab, name: &str, ports: &[&str]) -> anyhow::Result<String> {
    let ports = ports.iter().flat_map(|port| ["-p", port]);
    let words: Vec<&str> = ["run", "-d", "--name", name].into_iter().chain(ports).chain([WHOAMI]).collect();
    lab.docker("m1", &words)
}

/// The sorted output of `docker port`.
fn open(lab: &Lab, name: &str) -> Vec<String> {
    let mut lines: Vec<String> =
        lab.docker("m1", &format!("port {name}")).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
#[ignore = "needs root"]
fn ports_are_published_in_all_of_dockers_forms() {
    let lab = Lab::up(1, 0, &[]);
    // An address that the host does not have, a port that a program has, a port that a container has.
    let refused = |name: &str, port: &str, text: &str| {
        let error = run(&lab, name, &[port]).unwrap_err().to_string();
        assert!(error.contains("driver failed programming external connectivity on endpoint"), "{port}: {error}");
        assert!(error.contains(text), "{port}: {error}");
    };
    refused("far", "192.0.2.1:8000:80", "failed to bind host port 192.0.2.1:8000/tcp: cannot assign requested address");
    refused("used", "2377:80", "failed to bind host port 0.0.0.0:2377/tcp: address already in use");
    run(&lab, "one", &["127.0.0.1:8000:80", "0.0.0.0:8000:80/udp"]).unwrap();
    refused("again", "8000:80", "Bind for 0.0.0.0:8000 failed: port is already allocated");
    assert_eq!(open(&lab, "one"), ["80/tcp -> 127.0.0.1:8000", "80/udp -> 0.0.0.0:8000"]);

    // A port that the node chooses, on one address.
    run(&lab, "any", &["127.0.0.1:0:80", "127.0.0.1::81"]).unwrap();
    let chosen = open(&lab, "any");
    assert!(chosen.len() == 2 && chosen.iter().all(|line| !line.ends_with(":0")), "{chosen:?}");
    let at = chosen[0].strip_prefix("80/tcp -> ").unwrap();
    let said = lab.lab(&format!("exec m1 -- busybox wget -qO- http://{at}/")).unwrap();
    assert!(said.contains("Hostname: "), "{said}");

    // A range yields its first free port. Both the requested and the actual binding are shown.
    for (name, number) in [("first", 8001), ("second", 8002)] {
        run(&lab, name, &["0.0.0.0:8000-8002:80"]).unwrap();
        assert_eq!(open(&lab, name), [format!("80/tcp -> 0.0.0.0:{number}")]);
    }
    let shown = &lab.inspect("m1", "container", "first").unwrap()["HostConfig"]["PortBindings"];
    assert_eq!(shown["80/tcp"][0]["HostPort"], "8000-8002", "{shown}");
    assert!(lab.http("m1", 8002, "/").unwrap().contains("Hostname: "));
    refused("third", "0.0.0.0:8000-8002:80", "Bind for 0.0.0.0:8000-8002 failed: all ports are allocated");
    // The container keeps its port across a daemon restart.
    lab.lab("kill m1").unwrap();
    lab.lab("start m1").unwrap();
    skep_tests::eventually("the daemon is back", || lab.containers("m1").map(drop));
    assert_eq!(open(&lab, "second"), ["80/tcp -> 0.0.0.0:8002"]);
    // The client pairs up host and container ranges of equal length.
    run(&lab, "pairs", &["0.0.0.0:8010-8011:80-81"]).unwrap();
    assert_eq!(open(&lab, "pairs"), ["80/tcp -> 0.0.0.0:8010", "81/tcp -> 0.0.0.0:8011"]);
}
