//! Sharing between plain containers, and custom profiles and names, with the stock client.

use skep_tests::{Lab, images};

pub fn containers_share_namespaces_and_volumes_and_have_names_of_their_own(lab: &Lab) {
    images::load_busybox(lab);
    let docker = |arguments: &[&str]| lab.docker("m1", arguments).unwrap();
    let run = |options: &[&str], script: &str| {
        let command = [&["run", "--rm"], options, &["busybox:test", "sh", "-c", script]].concat();
        let output = lab.docker_output("m1", &command);
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat()
    };
    let script = "echo shared > /dev/shm/note; echo kept > /data/note; sleep 1000";
    docker(&["run", "-d", "--name", "donor", "--ipc", "shareable", "-v", "/data", "busybox:test", "sh", "-c", script]);
    assert!(run(&["--pid", "container:donor"], "busybox ps").contains("sleep 1000"));
    assert_eq!(run(&["--ipc", "container:donor"], "cat /dev/shm/note"), "shared\n");
    assert_eq!(run(&["--volumes-from", "donor"], "cat /data/note"), "kept\n");
    assert!(run(&["--volumes-from", "donor:ro"], "echo x > /data/note").contains("Read-only file system"));
    assert!(run(&["--pid", "container:none"], "true").contains("No such container: none"));
    // The client waits for the removal of a container that could not be started.
    docker(&["create", "--name", "idle", "busybox:test", "true"]);
    for namespace in ["--pid", "--ipc", "--network"] {
        let output = lab.docker_output("m1", &["run", "--rm", namespace, "container:idle", "busybox:test", "true"]);
        assert_eq!(output.status.code(), Some(125), "{namespace}");
    }
    let id = docker(&["inspect", "-f", "{{.Id}}", "donor"]);
    docker(&[
        "create",
        "--name",
        "joined",
        "--pid",
        "container:donor",
        "--volumes-from",
        "donor",
        "busybox:test",
        "true",
    ]);
    let shown = docker(&["inspect", "-f", "{{.HostConfig.PidMode}} {{.HostConfig.VolumesFrom}}", "joined"]);
    assert_eq!(shown, format!("container:{} [donor]\n", id.trim()));
    docker(&["rm", "-f", "-v", "donor", "joined"]);

    let named = ["--hostname", "web", "--domainname", "example.org", "--mac-address", "02:00:00:00:00:09"];
    let out = run(&named, "hostname; cat /proc/sys/kernel/domainname; cat /sys/class/net/eth0/address; cat /etc/hosts");
    assert!(out.starts_with("web\nexample.org\n02:00:00:00:00:09\n"), "{out}");
    assert!(out.contains("\tweb.example.org web\n"), "{out}");
    docker(&["network", "create", "back"]);
    docker(&[
        "run",
        "-d",
        "--name",
        "db",
        "--network",
        "back",
        "--mac-address",
        "02:00:00:00:00:07",
        "busybox:test",
        "sleep",
        "1000",
    ]);
    let reach = "busybox ping -c 1 -W 5 db > /dev/null && busybox arp -n | busybox awk '{print $4}'";
    assert_eq!(run(&["--network", "back"], reach), "02:00:00:00:00:07\n");
    docker(&["rm", "-f", "db"]);
    docker(&["network", "rm", "back"]);

    let dir = tempfile::tempdir().unwrap();
    let profile = dir.path().join("profile.json");
    let text = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]}"#;
    std::fs::write(&profile, text).unwrap();
    let option = format!("seccomp={}", profile.display());
    assert!(run(&["--security-opt", &option], "busybox mkdir /x").contains("not permitted"));
    std::fs::write(&profile, r#"{"defaultAction": "SCMP_ACT_FLY"}"#).unwrap();
    assert!(run(&["--security-opt", &option], "true").contains("Decoding seccomp profile failed"));
    let masked = "busybox wc -c < /proc/timer_list";
    assert_eq!(run(&[], masked), "0\n");
    assert_ne!(run(&["--security-opt", "systempaths=unconfined"], masked), "0\n");
    assert!(run(&["--gpus", "all"], "true").contains("nvidia.com/gpu=all"));
    assert!(run(&["--storage-opt", "size=ten"], "true").contains("invalid size: 'ten'"));
    assert!(run(&["--runtime", "other"], "true").contains("unknown or invalid runtime name: other"));
}
