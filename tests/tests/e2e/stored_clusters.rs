//! A new release opens what earlier ones stored: the clusters in `tests/releases/`.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use skep_test_support::run;
use skep_tests::chaos::converge::api;
use skep_tests::{Lab, Programs, eventually};

use crate::earlier_release::{processes, programs_of, wait_for_copy, wait_until_upgraded, wait_until_whole};

/// All stored clusters have the same folder. Under nextest a test group does what this lock does under `cargo test`.
static FOLDER: Mutex<()> = Mutex::new(());

type Check = fn(&Lab);

/// Each cluster has all that the earlier ones have.
const RELEASES: [(&str, Check); 6] = [
    ("0.1.0", has_what_docker_made),
    ("0.2.0", has_what_kubectl_made),
    ("0.3.0", has_routes_and_protected_volumes),
    ("0.4.0", has_sent_files_and_history),
    ("0.5.0", has_an_undone_release_and_protection),
    ("0.6.0", has_environments_and_a_preview),
];

/// Since the epoch: 2028-01-08, the day on which the stored preview ends by its age.
const END_OF_PREVIEW: Duration = Duration::from_secs(1_830_902_400);

#[test]
#[ignore = "needs root"]
fn each_opens_whole() {
    for (version, _) in RELEASES {
        // It has a test of its own, which is left to `deploy/test release`.
        if version != "0.5.0" {
            open(version);
        }
    }
}

#[test]
#[ignore = "needs root"]
fn that_of_0_1_0_is_applied_rolled_back_and_restored() {
    open_and_use("0.1.0");
}

#[test]
#[ignore = "needs root"]
fn that_of_0_2_0_is_applied_rolled_back_and_restored() {
    open_and_use("0.2.0");
}

#[test]
#[ignore = "needs root"]
fn that_of_0_3_0_is_applied_rolled_back_and_restored() {
    open_and_use("0.3.0");
}

#[test]
#[ignore = "needs root"]
fn that_of_0_4_0_is_applied_rolled_back_and_restored() {
    open_and_use("0.4.0");
}

#[test]
#[ignore = "needs root"]
fn that_of_0_5_0_is_applied_rolled_back_and_restored() {
    open_and_use("0.5.0");
}

#[test]
#[ignore = "needs root"]
fn that_of_0_6_0_is_applied_rolled_back_and_restored() {
    open_and_use("0.6.0");
}

#[test]
#[ignore = "needs root"]
fn that_of_the_latest_release_is_upgraded_without_restarting_a_container() {
    upgrade("0.6.0", "ae11aa4");
}

#[test]
#[ignore = "needs root"]
fn that_of_0_5_0_is_upgraded_without_restarting_a_container() {
    upgrade("0.5.0", "092914c");
}

#[test]
#[ignore = "needs root"]
fn that_of_0_4_0_is_upgraded_without_restarting_a_container() {
    upgrade("0.4.0", "f89ea3b");
}

#[test]
#[ignore = "needs root"]
fn that_of_0_3_0_is_upgraded_without_restarting_a_container() {
    upgrade("0.3.0", "189da18");
}

fn open(version: &str) {
    let _folder = FOLDER.lock();
    let lab = boot(version, Programs::current());
    check(&lab, version);
    wait_for_snapshots(&lab, version);
}

/// A manager replays only the entries after its snapshot, so the next start replays none that the release has written.
fn wait_for_snapshots(lab: &Lab, version: &str) {
    let record = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("releases/{version}.replayed"));
    let record = std::fs::read_to_string(record).unwrap();
    let last_entry: u64 = record.split([' ', ',']).nth(1).unwrap().parse().unwrap();
    let index = |name: &str| name.strip_suffix(".snapshot")?.split_once('-')?.0.parse::<u64>().ok();
    for manager in ["m1", "m2", "m3"] {
        eventually("the manager has a snapshot of the migrated state", || {
            let files = std::fs::read_dir(lab.daemon_root(manager).join("raft"))?.flatten();
            let latest = files.filter_map(|file| index(file.file_name().to_str()?)).max();
            ensure!(latest > Some(last_entry), "{manager} has the snapshot {latest:?}");
            Ok(())
        });
    }
}

fn check(lab: &Lab, version: &str) {
    RELEASES[..=position(version)].iter().for_each(|(_, check)| check(lab));
}

fn position(version: &str) -> usize {
    RELEASES.iter().position(|(known, _)| *known == version).unwrap()
}

fn open_and_use(version: &str) {
    let _folder = FOLDER.lock();
    let lab = boot(version, Programs::current());
    use_stacks(&lab, version, &Programs::current());
}

fn upgrade(version: &str, commit: &str) {
    let Some(release) = programs_of(commit) else { return };
    let _folder = FOLDER.lock();
    let new = Programs::current();
    let mut lab = boot(version, release.clone());
    let before = settled_processes(&lab, version);
    let is_compatible = position(version) >= position("0.6.0");
    if is_compatible {
        for node in ["m1", "w1", "m2", "m3"] {
            lab.restart_with(&new, &[node]);
            wait_until_whole(&lab, "m1");
        }
    } else {
        lab.stop_all();
        lab.start_all_with(&new);
    }
    wait_until_upgraded(&lab);
    let after = use_stacks(&lab, version, if is_compatible { &release } else { &new });
    assert_eq!(after, before);
}

/// Checks what the cluster holds, and returns the processes of its containers once all tasks run.
fn settled_processes(lab: &Lab, version: &str) -> Vec<Vec<u64>> {
    check(lab, version);
    eventually("every service has all its tasks", || {
        let listed = lab.docker("m1", "service ls --filter mode=replicated --format '{{.Name}} {{.Replicas}}'")?;
        let is_complete = |line: &str| match line.split([' ', '/']).collect::<Vec<_>>()[..] {
            ["mail_idle" | "mail_migrate", ..] => true,
            [_, running, wanted] => running == wanted,
            _ => false,
        };
        ensure!(listed.lines().all(is_complete), "{listed}");
        Ok(())
    });
    processes(lab)
}

/// Applies the unchanged files, and then rolls back and restores. Returns the processes that the applies have left
/// alone. `client` makes one of the later applies.
fn use_stacks(lab: &Lab, version: &str, client: &Programs) -> Vec<Vec<u64>> {
    let has = |release| position(version) >= position(release);
    let blog = "/var/tmp/skep-released/blog";
    let before = settled_processes(lab, version);
    wait_for_snapshots(lab, version);
    if has("0.3.0") {
        applies_the_site_from_another_checkout(lab);
    } else {
        applies_the_export(lab);
    }
    if has("0.4.0") {
        lab.skep("m1", &["apply", "--stack", "blog", blog]).unwrap();
    }
    assert_eq!(processes(lab), before);

    if has("0.4.0") {
        let configuration = |text| shows(lab, "service exec blog_app cat /conf/app.ini", text);
        lab.skep("m1", "stack rollback --wait=ready blog 1").unwrap();
        configuration("first");
        run(&format!("'{}' -H unix://{} apply -d --stack blog {blog}", client.skep.display(), lab.socket("m1")));
        configuration("second");
    } else {
        rolls_back_the_first_stack(lab);
    }
    if has("0.5.0") {
        applies_and_restores_the_protected_stack(lab);
    } else if has("0.3.0") {
        restores_the_volume(lab);
    }
    if has("0.6.0") {
        applies_the_environments(lab);
    }
    before
}

/// The file of `st` was not kept.
fn applies_the_export(lab: &Lab) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("compose.yaml");
    std::fs::write(&file, lab.skep("m1", "stack export st").unwrap()).unwrap();
    lab.skep("m1", &["apply", "--stack", "st", "-f", file.to_str().unwrap()]).unwrap();
}

fn rolls_back_the_first_stack(lab: &Lab) {
    let configs = || {
        let mut app = lab.inspect("m1", "service", "st_app").unwrap();
        app["Spec"]["TaskTemplate"]["ContainerSpec"]["Configs"].take()
    };
    let second = configs();
    lab.skep("m1", "stack rollback --wait=ready st 1").unwrap();
    assert_ne!(configs(), second);
    lab.wait_for_running("m1", "st_app", 2);
}

/// Its storage is recorded where it is.
fn applies_the_site_from_another_checkout(lab: &Lab) {
    let checkout = tempfile::tempdir().unwrap();
    std::fs::copy("/var/tmp/skep-released/site/compose.yaml", checkout.path().join("compose.yaml")).unwrap();
    lab.skep("m1", &["apply", "--stack", "site", checkout.path().to_str().unwrap()]).unwrap();
    // Docker's CLI drops the fields that it does not know.
    let notes = api(lab, "m1").get("/services/site_notes").unwrap();
    // The release may have started it on any node.
    let task = lab.running("m1", "site_notes").remove(0);
    let node = lab.inspect("m1", "node", task.split_once(' ').unwrap().1).unwrap();
    assert_eq!(notes["Spec"]["Storage"]["Nodes"], serde_json::json!([node["ID"]]));
}

/// The volume's schedule may have added a backup since the cluster was opened.
fn restores_the_volume(lab: &Lab) {
    let restored_row = |from: &str, options: &str| {
        let copy = format!("from_{from}");
        lab.skep("m1", &format!("volume restore site_data --from {from} --as {copy} {options}")).unwrap();
        let folder = lab.docker("m3", &["volume", "inspect", "--format", "{{.Mountpoint}}", &copy]).unwrap();
        std::fs::read_to_string(Path::new(folder.trim()).join("row")).unwrap().trim().to_owned()
    };
    assert_eq!(restored_row("first", ""), "backed-up");
    let backups = lab.skep("m1", "volume backup ls site_data --format {{.ID}}").unwrap();
    let rows: Vec<String> = backups.lines().map(|id| restored_row(id, "--node m3")).collect();
    assert!(rows.iter().any(|row| row == "backed-up"), "{rows:?}");
}

fn applies_the_environments(lab: &Lab) {
    let services = ["desk_db", "desk_web", "desk-staging_db", "desk-staging_web"];
    let tasks = || services.map(|service| lab.running("m1", service));
    let before = tasks();
    lab.skep("m1", "apply /var/tmp/skep-released/desk/compose.yaml").unwrap();
    lab.skep("m1", "apply -e staging /var/tmp/skep-released/desk/compose.yaml").unwrap();
    assert_eq!(tasks(), before);
}

fn applies_and_restores_the_protected_stack(lab: &Lab) {
    let tasks = || ["mail_db", "mail_web", "mail_plain"].map(|service| lab.running("m1", service));
    let before = tasks();
    let shown = lab.docker("m1", "config ls --filter name=mail.revision --format {{.Name}}").unwrap();
    assert_eq!(shown, "mail.revision.1.1\nmail.revision.2.1\nmail.revision.3.1\n");
    std::fs::write("/var/tmp/skep-released/mail/.env", "VERSION=2\n").unwrap();
    lab.skep("m1", "apply /var/tmp/skep-released/mail/compose.yaml").unwrap();
    shows(lab, "service exec mail_idle echo started", "started");
    assert_eq!(tasks(), before);
    assert_eq!(lab.skep("m1", "service exec mail_db cat /data/steps").unwrap(), "migrated\n");

    lab.skep("m1", "stack restore mail --from b945e6dd --as copy").unwrap();
    shows(lab, "service exec copy_db cat /data/row", "saved");

    lab.skep("m1", "stack rollback -d mail 1").unwrap();
    shows(lab, "service inspect --format '{{json .Spec.TaskTemplate.ContainerSpec.Env}}' mail_web", "VERSION=1");
}

fn boot(version: &str, programs: Programs) -> Lab {
    // Its records name absolute paths.
    let dir = Path::new("/var/tmp/skep-released");
    assert!(!dir.exists(), "{} is there already: skep lab down --dir {0}, then remove it", dir.display());
    let archive = format!("{}/releases/{version}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    run(&format!("tar -C /var/tmp -xf '{archive}'"));
    // The archive has zeros in place of the programs of its images.
    let shim = skep_test_support::programs::shim();
    let busybox = skep_test_support::programs::static_busybox();
    for (inside, program) in [("whoami", shim), ("bin/busybox", busybox)] {
        run(&format!("find {} -path '*/fs/{inside}' -exec cp '{}' {{}} ';'", dir.display(), program.display()));
    }
    let lab = Lab::boot(programs, dir);
    wait_until_whole(&lab, "m1");
    lab.tolerate_silence();
    lab
}

/// Waits until the output of a command of `skep` contains the text.
fn shows(lab: &Lab, command: &str, text: &str) {
    eventually(command, || {
        let shown = lab.skep("m1", command)?;
        ensure!(shown.contains(text), "{shown}");
        Ok(())
    });
}

fn has_environments_and_a_preview(lab: &Lab) {
    let has_environment = |stack: &str, greeting: &str, row: &str| {
        let stored = lab.skep("m1", &["env", "get", "--stack", stack, "GREETING"]).unwrap();
        assert_eq!(stored.trim(), greeting, "{stack}");
        shows(lab, &format!("service exec {stack}_db env"), &format!("GREETING={greeting}\n"));
        shows(lab, &format!("service exec {stack}_db cat /data/row"), row);
        eventually("the route answers", || lab.curl("w1", &format!("-k https://{stack}.apps.test/")).map(drop));
    };
    has_environment("desk", "two", "production");
    has_environment("desk-staging", "staged", "staging");
    if skep_tests::churn::now() < END_OF_PREVIEW {
        has_environment("desk-pr-7", "staged", "staging");
        shows(lab, "preview ls --stack desk", "pr-7");
    }

    let token = lab.skep("m1", "env get --stack desk TOKEN").unwrap();
    let web = lab.inspect("m1", "service", "desk_web").unwrap();
    let expected = serde_json::json!(["GREETING=two", format!("TOKEN={}", token.trim())]);
    assert_eq!(web["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"], expected);
    shows(lab, "stack history desk", "variables: GREETING");
    shows(lab, "stack protection desk", "takes over");
    shows(lab, "token ls", "stacks:desk-pr-*");
    shows(lab, "stack backups shop", "670821f3");
}

fn has_an_undone_release_and_protection(lab: &Lab) {
    let history = lab.skep("m1", "stack history mail").unwrap();
    let rows = history.lines().skip(1).take(3).map(|line| line.split("  ").filter(|cell| !cell.is_empty()));
    let states: Vec<&str> = rows.filter_map(|mut cells| cells.nth(2)).map(str::trim).collect();
    assert_eq!(states, ["failed, undone", "applied", "applied"], "{history}");
    let task_spec = |service| lab.inspect("m1", "service", service).unwrap()["Spec"]["TaskTemplate"].clone();
    assert_eq!(task_spec("mail_web")["ContainerSpec"]["Env"], serde_json::json!(["VERSION=2"]));
    eventually("the route answers", || lab.curl("w1", "-k https://mail.test/").map(drop));

    wait_for_copy(lab, "mail_data m3 current");
    shows(lab, "stack protection mail", "w1 takes over");
    shows(lab, "stack backups mail", "b945e6dd");
    shows(lab, "service exec mail_db cat /data/row", "newest");
    assert_eq!(lab.skep("m1", "service exec mail_db cat /data/steps").unwrap(), "migrated\n");

    assert_eq!(task_spec("mail_plain")["RestartPolicy"]["Condition"], "none");
    let replicas = "service ls --filter name=mail_ --format '{{.Name}} {{.Replicas}}'";
    shows(lab, replicas, "mail_idle 0/1\nmail_migrate 0/1 (1/1 completed)\nmail_plain 1/1\n");
    assert_eq!(lab.skep("m1", "stack variables mail").unwrap(), "KEY\n");
    assert_eq!(lab.skep("m1", "stack rights mail").unwrap(), "port:25\n");
}

fn has_sent_files_and_history(lab: &Lab) {
    shows(lab, "service exec blog_app cat /conf/app.ini", "second");
    shows(lab, "service exec blog_app cat /run/secrets/pw", "sealed-word");
    shows(lab, "service exec blog_reader ls /state", "post");
    shows(lab, "service exec blog_reader wc -l /state/steps", "2 ");
    shows(lab, "service logs blog_app", "began with first");
    shows(lab, "volume ls --cluster", "gone_data");
    eventually("the password opens", || lab.curl("w1", "-k -u reader:open https://blog.test/").map(drop));
    assert!(lab.curl("w1", "-k https://blog.test/").unwrap_err().to_string().contains("401"));
}

fn has_routes_and_protected_volumes(lab: &Lab) {
    for service in ["site_db", "site_notes", "site_left", "site_right", "new_bare"] {
        lab.wait_for_running("m1", service, 1);
    }
    for host in ["https://site.test/", "http://api.test/"] {
        eventually("the route answers", || lab.curl("w1", &["-kL", host]).map(drop));
    }
    eventually("the automatic node port answers", || lab.http("m1", 30000, "/health").map(drop));
    assert!(lab.skep("m1", "token ls").unwrap().contains("site-ci"));
    let read = |node: &str, volume: &str, file: &str| {
        let folder = lab.docker(node, &["volume", "inspect", "--format", "{{.Mountpoint}}", volume]).unwrap();
        std::fs::read_to_string(Path::new(folder.trim()).join(file))
    };
    assert_eq!(read("m3", "site_data", "row").unwrap().trim(), "latest");
    // Each of two services has its own copy of one volume.
    assert!(read("w1", "site_media", "left").is_ok() && read("m3", "site_media", "right").is_ok());
    eventually("the snapshot is listed", || {
        let listed = lab.skep("m1", "volume snapshot ls site_data --format {{.Name}}")?;
        ensure!(listed.lines().any(|name| name == "first"), "{listed}");
        Ok(())
    });
}

fn has_what_kubectl_made(lab: &Lab) {
    lab.wait_for_running("m1", "shop_front", 2);
    lab.wait_for_running("m1", "shop_db", 1);
    eventually("the node port answers", || lab.http("m1", 30080, "/health").map(drop));
    assert!(lab.skep("m1", "token ls").unwrap().contains("looker"));
    lab.docker("m1", "image inspect box:1").unwrap();
    wait_for_copy(lab, "shop_data-db-0 m2 current");
    let volume = lab.docker("m2", "volume inspect --format {{.Mountpoint}} shop_data-db-0").unwrap();
    assert_eq!(std::fs::read_to_string(Path::new(volume.trim()).join("table")).unwrap().trim(), "rows");
}

fn has_what_docker_made(lab: &Lab) {
    const LATER: [&str; 8] = ["shop_", "site_", "new_", "blog_", "wiki_", "mail_", "desk_", "desk-"];
    let names = |words: &[&str]| {
        let listed = lab.docker("m1", words).unwrap();
        let mut names: Vec<String> = listed.lines().map(str::to_owned).collect();
        names.sort_unstable();
        names
    };
    let mut services = names(&["service", "ls", "--format", "{{.Name}}"]);
    services.retain(|name| !LATER.iter().any(|prefix| name.starts_with(prefix)));
    assert_eq!(services, ["glob", "st_app", "st_job", "web"]);
    lab.wait_for_running("m1", "web", 4);
    lab.wait_for_running("m1", "st_app", 2);
    lab.wait_for_running("m1", "glob", 1);
    assert!(names(&["secret", "ls", "--format", "{{.Name}}"]).contains(&"s1".to_owned()));
    assert!(names(&["config", "ls", "--format", "{{.Name}}"]).contains(&"c1".to_owned()));
    let subnet = "{{range .IPAM.Config}}{{.Subnet}}{{end}}";
    assert_eq!(lab.docker("m1", &format!("network inspect --format '{subnet}' back")).unwrap().trim(), "10.77.0.0/24");
    assert_eq!(lab.docker("m1", "node inspect --format {{.Spec.Labels.zone}} w1").unwrap().trim(), "a");
    lab.nodes().iter().for_each(|node| eventually("the port answers", || lab.http(node, 8080, "/health").map(drop)));
    eventually("the plain container's port answers", || lab.http("m1", 9090, "/health").map(drop));
    lab.docker("m1", "image inspect mine:v1").unwrap();
    let volume = lab.docker("m1", "volume inspect --format {{.Mountpoint}} data1").unwrap();
    assert_eq!(std::fs::read_to_string(Path::new(volume.trim()).join("marker")).unwrap().trim(), "kept");
}
