//! What the nodes do about the managers' admission: the ports of their own programs, and closed paths.

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually};

#[test]
#[ignore = "needs root"]
fn programs_keep_their_ports_and_guarded_paths_stay_closed() {
    let lab = Lab::up(1, 0, &[]);
    load_busybox(&lab);
    let run = |command: &str| lab.skep("m1", command).unwrap();
    let script = "echo program >/tmp/index.html; httpd -p 127.0.0.53:53 -h /tmp; exec httpd -f -p 22 -h /tmp";
    run("service create -d --name web -p 22:80 -p 53:80 --route http://a.test skep/whoami");
    eventually("the service has the port", || lab.http("m1", 22, "/").map(drop));
    lab.docker("m1", &["run", "-d", "--name", "own", "--network", "host", "busybox:test", "sh", "-c", script]).unwrap();
    a_guarded_path_stays_closed(&lab);

    eventually("the program has its clients, and doctor says so", || {
        ensure!(lab.http("m1", 22, "/")?.contains("program"));
        let doctor = String::from_utf8(lab.skep_command("m1", "doctor").output()?.stdout)?;
        ensure!(doctor.contains("listens on port 22/tcp of the node m1"), "{doctor}");
        Ok(())
    });
    assert_eq!(lab.lab("exec m1 -- curl -q -fsS --noproxy * http://127.0.0.53:53").unwrap(), "program\n");
    assert!(!lab.http("m1", 53, "/").unwrap().contains("program"));
    let refusal = lab.docker("m1", "service create -d -p 51820:1/udp skep/whoami").unwrap_err().to_string();
    assert!(refusal.contains("the tunnels"), "{refusal}");
    lab.docker("m1", "rm -f own").unwrap();
    eventually("the service has the port again", || lab.http("m1", 22, "/").map(drop));
}

fn a_guarded_path_stays_closed(lab: &Lab) {
    let run = |command: &str| lab.skep("m1", command).unwrap();
    let answer = || lab.curl("m1", "http://a.test/json").map_err(|error| format!("{error:#}"));
    run("service create -d --name admin --route http://a.test/json --label skep.route.allow=192.0.2.1 skep/whoami");
    eventually("the guard refuses", || {
        ensure!(answer().is_err_and(|text| text.contains("error: 403")));
        Ok(())
    });
    run("service rm admin");
    eventually("the path is closed, and was never open", || {
        ensure!(answer().unwrap_err().contains("error: 503"));
        Ok(())
    });
    assert_eq!(run("route ls --format {{.Route}}:{{.Guards}}"), "a.test:-\na.test/json:closed\n");
    run("route rm a.test/json");
    eventually("the wider route has it", || answer().map(drop).map_err(anyhow::Error::msg));
}
