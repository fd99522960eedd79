//! Releases get their verdicts while the managers are upgraded, whichever of them writes the apply and whichever leads.

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, Programs, eventually};

use crate::earlier_release::{compatible_releases, elect, leader, wait_until_whole};

const WORKS: &str = "exec httpd -f -p 80";
const STARTS_LATE: &str = "sleep 15; exec httpd -f -p 80";
const CRASHES: &str = "exit 1";
const CRASHES_LATE: &str = "sleep 8; exit 1";

/// Applies a site and a worker through a manager, without waiting.
fn apply(lab: &Lab, manager: &str, version: u8, site: &str) {
    let dir = tempfile::tempdir().unwrap();
    let common = format!("image: 'busybox:test', restart: always, stop_grace_period: 0s, environment: [V={version}]");
    let text = format!(
        "services:\n  site: {{{common}, command: [sh, -c, '{site}'], ports: ['8080:80']}}\n  \
         worker: {{{common}, command: sleep 1000000}}\n"
    );
    let file = dir.path().join("compose.yml");
    std::fs::write(&file, text).unwrap();
    lab.skep(manager, &["apply", "-d", "--stack", "shop", "-f", file.to_str().unwrap()]).unwrap();
}

/// Waits for the state of the last revision, and checks the version of both services.
fn ends(lab: &Lab, manager: &str, state: &str, version: u8) {
    eventually("the release has its verdict", || {
        let revisions: serde_json::Value =
            serde_json::from_str(&lab.api(manager, "GET", "/skep/stacks/shop/revisions?last=true", "")?)?;
        let last = &revisions[0]["state"];
        ensure!(last == state || last.get(state).is_some(), "{last}");
        Ok(())
    });
    for service in ["shop_site", "shop_worker"] {
        let spec = &lab.inspect(manager, "service", service).unwrap()["Spec"];
        assert_eq!(spec["TaskTemplate"]["ContainerSpec"]["Env"][0], format!("V={version}"), "{service}");
    }
}

#[test]
#[ignore = "needs root"]
fn releases_end_in_the_middle_of_an_upgrade_from_the_earlier_release() {
    compatible_releases().iter().for_each(release_during_upgrade);
}

fn release_during_upgrade(old: &Programs) {
    let mut lab = Lab::up_with(old.clone(), &std::env::temp_dir(), 3, 1, &[]);
    let new = Programs::current();
    lab.tolerate_silence();
    load_busybox(&lab);
    let leading = leader(&lab, "m1").unwrap();
    let (first, last) = if leading == "m1" { ("m2", "m3") } else { ("m1", if leading == "m2" { "m3" } else { "m2" }) };
    apply(&lab, last, 1, WORKS);
    ends(&lab, last, "succeeded", 1);
    lab.restart_with(&new, &[first]);
    wait_until_whole(&lab, last);

    println!("the earlier leader judges and undoes what an upgraded manager has written");
    apply(&lab, first, 2, WORKS);
    ends(&lab, last, "succeeded", 2);
    apply(&lab, first, 3, CRASHES);
    ends(&lab, first, "undone", 2);

    println!("an upgraded leader takes over a release, and carries out what an earlier manager stores");
    apply(&lab, last, 4, STARTS_LATE);
    elect(&mut lab, old, first);
    ends(&lab, last, "succeeded", 4);
    apply(&lab, last, 5, WORKS);
    ends(&lab, first, "succeeded", 5);

    println!("the last managers are upgraded during a release that fails");
    apply(&lab, last, 6, CRASHES_LATE);
    lab.restart_with(&new, &[last, &leading]);
    wait_until_whole(&lab, first);
    ends(&lab, first, "undone", 5);
    apply(&lab, last, 7, WORKS);
    ends(&lab, last, "succeeded", 7);
    lab.skep(last, "stack rollback -d shop").unwrap();
    ends(&lab, last, "succeeded", 5);
}
