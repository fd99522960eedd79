//! What the leader decides from measurements: the number of tasks, and the end of a canary.

use anyhow::ensure;
use skep_tests::load::Load;
use skep_tests::{Lab, eventually};

use crate::routes::wait_for_answers;

fn create(lab: &Lab, flags: &str) {
    let create = format!("service create -d --name web --route http://web.test {flags} skep/whoami:latest");
    lab.skep("m1", &create).expect("it is created");
    wait_for_answers(lab, "http://web.test/");
}

fn wait_for_event(lab: &Lab, text: &str) {
    eventually(&format!("an event says: {text}"), || {
        let events = lab.docker("m1", "events --since 1h --until 0s --filter type=service")?;
        ensure!(events.contains(text), "{events}");
        Ok(())
    });
}

pub fn an_idle_service_sleeps_and_its_first_request_is_answered(lab: &Lab) {
    create(lab, "--autoscale 0-2 --label skep.autoscale.idle=5s");
    wait_for_event(lab, "scaled from 1 to 0: there was no request for 5 s");
    lab.wait_for_running("m1", "web", 0);
    assert!(lab.curl("w1", "-d order http://web.test/").expect("it is held").contains("POST /"));
    wait_for_event(lab, "scaled from 0 to 1: a request has arrived");
}

#[test]
#[ignore = "needs root"]
fn tasks_follow_the_cpu_and_an_update_keeps_their_number() {
    let lab = Lab::up(1, 1, &[]);
    create(&lab, "--autoscale 1-3 --target-cpu 10m --label skep.autoscale.window=20s");
    eventually("the service has grown", || {
        lab.curl("w1", "http://web.test/load?ms=200")?;
        ensure!(lab.running("m1", "web").len() == 3);
        Ok(())
    });
    wait_for_event(&lab, "and the target is 10m for each task");
    let scaled = lab.docker_output("m1", "service scale -d web=2");
    assert!(String::from_utf8_lossy(&scaled.stderr).contains("autoscaled and keeps its tasks"), "{scaled:?}");
    lab.wait_for_running("m1", "web", 1);
}

pub fn a_bad_canary_rolls_back_and_a_good_one_is_promoted(lab: &Lab) {
    create(lab, "--replicas 2 --canary 10,50 --label skep.canary.interval=1h");
    lab.wait_for_running("m1", "web", 2);
    let stable = lab.running("m1", "web");
    let addresses = [format!("{}:80", lab.address("w1"))];
    let load = Load::posts(&addresses, 1, "web.test");
    lab.docker("m1", &["service", "update", "-d", "--args", "--fail-every 5", "web"]).expect("it begins");
    wait_for_event(lab, "canary failed");
    lab.wait_for_running("m1", "web", 2);
    assert_eq!(lab.running("m1", "web"), stable);
    let (_, failures) = load.finish();
    assert!(failures.len() >= 3 && failures.iter().all(|failure| failure.contains(" 500 ")), "{failures:?}");

    let load = Load::posts(&addresses, 1, "web.test");
    lab.docker("m1", &["service", "update", "-d", "--args", "--name new", "web"]).expect("it begins");
    lab.wait_for_running("m1", "web", 3);
    let doctor = lab.skep_command("m1", "doctor").output().expect("it runs");
    assert!(!String::from_utf8_lossy(&doctor.stdout).contains("routes no traffic"), "{doctor:?}");
    lab.skep("m1", "service promote web").expect("a canary is in progress");
    eventually("all tasks are new", || {
        let now = lab.running("m1", "web");
        ensure!(now.len() == 2 && now.iter().all(|task| !stable.contains(task)), "{now:?}");
        Ok(())
    });
    assert_eq!(load.finish().1, [""; 0]);
}
