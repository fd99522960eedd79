//! Mistakes and changes must not lose the running service, requests in flight or volume data.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use skep_tests::{Lab, eventually};

const IMAGE: &str = "skep/whoami:latest";

fn create(lab: &Lab, name: &str, more: &[&str]) {
    let flags = ["service", "create", "-q", "-d", "--name", name];
    lab.docker("m1", &[&flags, more].concat()).unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_wrong_image_a_removal_and_a_crash_lose_nothing() {
    let lab = Lab::up(1, 1, &[]);
    an_update_to_a_missing_image_leaves_the_service_as_it_is(&lab);
    a_request_under_way_outlives_its_service(&lab);
    a_crashed_task_finds_its_volume(&lab);
}

fn an_update_to_a_missing_image_leaves_the_service_as_it_is(lab: &Lab) {
    create(lab, "web", &["-p", "8080:80", IMAGE]);
    eventually("the port answers", || lab.http("m1", 8080, "/").map(drop));
    let before = lab.running("m1", "web");
    lab.docker("m1", "service update -q -d --image 127.0.0.1:1/no/such:1 web").unwrap();
    lab.wait_for_error("m1", "web", "refused");
    lab.http("m1", 8080, "/").unwrap();
    assert_eq!(lab.running("m1", "web"), before);
    lab.docker("m1", "service rm web").unwrap();
}

fn a_request_under_way_outlives_its_service(lab: &Lab) {
    let more = ["-p", "8081:80", "--stop-grace-period", "20s", "--constraint", "node.hostname==w1", IMAGE];
    create(lab, "slow", &more);
    eventually("the port answers", || lab.http("m1", 8081, "/").map(drop));
    // The request enters through the node without the task. The task accepts the connection before the service is
    // removed.
    let address: SocketAddr = format!("{}:8081", lab.address("m1")).parse().unwrap();
    let mut request = TcpStream::connect(address).unwrap();
    request.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    request.write_all(b"GET /load?ms=3000 HTTP/1.0\r\n\r\n").unwrap();
    lab.docker("m1", "service rm slow").unwrap();
    let mut answer = String::new();
    request.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") || answer.starts_with("HTTP/1.0 200"), "{answer:?}");
}

fn a_crashed_task_finds_its_volume(lab: &Lab) {
    let mount = "type=volume,src=data,dst=/data";
    create(lab, "db", &["--restart-delay", "0s", "--mount", mount, IMAGE, "--crash-after", "1"]);
    let mut nodes = BTreeSet::new();
    let mut tasks = 0;
    eventually("it has crashed three times", || {
        let all = lab.docker("m1", "service ps --format {{.Node}} db")?;
        nodes.extend(all.lines().filter(|node| !node.is_empty()).map(str::to_owned));
        tasks = all.lines().count();
        ensure!(tasks > 3, "{tasks} tasks");
        Ok(())
    });
    assert_eq!(nodes.len(), 1, "{nodes:?}");
    lab.docker("m1", "service rm db").unwrap();
}
