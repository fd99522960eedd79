use skep_proto::model::ContainerSpec;
use skep_proto::model::container::{BindOptions, Mount, MountKind, TmpfsOptions};
use skep_proto::model::task::Limits;

use super::super::capabilities::DEFAULT_CAPABILITIES;
use super::super::fixture::config;
use super::*;

fn image() -> ImageConfig {
    ImageConfig {
        entrypoint: vec!["/entry".into()],
        command: vec!["serve".into()],
        env: vec!["PATH=/bin".into(), "A=image".into()],
        dir: "/srv".into(),
        ..ImageConfig::default()
    }
}

fn words(config: &ContainerConfig) -> Vec<String> {
    let p = resolve_process(config, &image()).unwrap();
    std::iter::once(p.path).chain(p.args).collect()
}

fn spec_of(config: &ContainerConfig, mounts: &[ResolvedMount], netns: &Netns) -> Value {
    let process = resolve_process(config, &image()).unwrap();
    let etc = EtcFiles { hosts: "/node/hosts".into(), ..EtcFiles::default() };
    let user = User { uid: 3, gid: 4, groups: vec![4], home: "/home".into() };
    oci_spec(&Input {
        config,
        process: &process,
        user: &user,
        mounts,
        files: &[],
        devices: &[],
        device_env: &[],
        linked_env: &[],
        device_mounts: &[],
        init: None,
        etc: &etc,
        joined: &Joined { netns: netns.clone(), ..Joined::default() },
        cgroup: "/skep/x",
        unified: false,
        hidden: &["/sys/x/thermal_throttle".into()],
        controllers: &[],
        rootfs: Path::new("/r"),
    })
    .unwrap()
}

#[test]
fn a_given_entry_point_discards_the_images_command() {
    let mut c = config();
    assert_eq!(words(&c), ["/entry", "serve"]);
    c.spec.args = vec!["other".into()];
    assert_eq!(words(&c), ["/entry", "other"]);
    c.spec.command = vec!["sh".into(), "-c".into()];
    assert_eq!(words(&c), ["sh", "-c", "other"]);
    c.spec.args.clear();
    assert_eq!(words(&c), ["sh", "-c"]);
    assert_eq!(resolve_process(&config(), &ImageConfig::default()), Err(SpecError::NoCommand));
}

#[test]
fn variables_come_from_docker_then_the_container_then_the_image() {
    let mut c = config();
    c.spec.env = vec!["B=1".into(), "A=given".into(), "B=2".into()];
    let process = resolve_process(&c, &image()).unwrap();
    assert_eq!(process.env, ["B=2", "A=given", "PATH=/bin"]);
    let env = process_env(&process, true, "/root", &[], &["C=exec".into()]);
    assert_eq!(env, ["HOSTNAME=abababababab", "TERM=xterm", "HOME=/root", "C=exec", "B=2", "A=given", "PATH=/bin"]);
    let linked = ["DB_PORT=tcp://1.2.3.4:5".into(), "A=linked".into()];
    let env = process_env(&process, false, "/", &linked, &[]);
    assert_eq!(env, ["HOSTNAME=abababababab", "HOME=/", &linked[0], "B=2", "A=given", "PATH=/bin"]);
}

#[test]
fn capabilities_are_dockers_fourteen_unless_configured() {
    let caps = |add: &[&str], drop: &[&str]| {
        let list = |l: &[&str]| l.iter().map(|s| (*s).to_owned()).collect();
        capabilities(&ContainerSpec { cap_add: list(add), cap_drop: list(drop), ..ContainerSpec::default() }, false)
    };
    let mut default = caps(&[], &[]).unwrap();
    default.sort();
    let mut docker = DEFAULT_CAPABILITIES.map(str::to_owned).to_vec();
    docker.sort();
    assert_eq!(default, docker);
    assert_eq!(caps(&["net_admin"], &["ALL"]).unwrap(), ["CAP_NET_ADMIN"]);
    assert_eq!(caps(&["ALL"], &["CAP_SYS_ADMIN"]).unwrap().len(), 40);
    assert_eq!(caps(&["FLY"], &[]), Err(SpecError::Capability("FLY".into())));
}

#[test]
fn the_shim_sets_all_limits_but_the_devices() {
    let mut c = config();
    c.resources.limits = Some(Limits { memory: 64 << 20, ..Limits::default() });
    c.cgroup.oom_score_adj = 500;
    let spec = spec_of(&c, &[], &Netns::New);
    let resources = spec["linux"]["resources"].as_object().unwrap();
    assert_eq!(resources.keys().collect::<Vec<_>>(), ["devices"]);
    assert_eq!(resources["devices"][0], json!({"allow": false, "access": "rwm"}));
    assert_eq!(spec["process"]["oomScoreAdj"], 500);
}

#[test]
fn a_domain_is_part_of_the_host_name_and_paths_can_be_closed_and_opened() {
    let mut c = config();
    c.spec.hostname = "web".into();
    c.isolation.domainname = "example.org".into();
    c.isolation.masked_paths = Some(vec!["/proc/kcore".into()]);
    let spec = spec_of(&c, &[], &Netns::New);
    assert_eq!((&spec["hostname"], &spec["domainname"]), (&json!("web"), &json!("example.org")));
    assert_eq!(spec["linux"]["maskedPaths"], json!(["/proc/kcore"]));
    assert_eq!(spec["linux"]["readonlyPaths"].as_array().unwrap().len(), READONLY_PATHS.len());
}

#[test]
fn the_process_has_the_resolved_user_and_may_gain_privileges() {
    let spec = spec_of(&config(), &[], &Netns::New);
    assert_eq!(spec["process"]["user"], json!({"uid": 3, "gid": 4, "additionalGids": [4]}));
    assert_eq!(spec["process"]["cwd"], "/srv");
    assert_eq!(spec["process"].get("noNewPrivileges"), None);
    assert_eq!(spec["process"]["rlimits"], json!([]));
    assert_eq!(spec["linux"]["maskedPaths"].as_array().unwrap().len(), 13);
}

#[test]
fn a_given_network_namespace_is_joined_and_the_nodes_is_not_configured() {
    let types = |netns: Netns| -> Vec<String> {
        let spec = spec_of(&config(), &[], &netns);
        spec["linux"]["namespaces"].as_array().unwrap().iter().map(ToString::to_string).collect()
    };
    assert!(types(Netns::Path("/run/ns".into())).contains(&json!({"type": "network", "path": "/run/ns"}).to_string()));
    assert!(!types(Netns::Host).iter().any(|t| t.contains("network")));
    assert_eq!(spec_of(&config(), &[], &Netns::Host)["linux"]["sysctl"], json!({}));
}

#[test]
fn an_empty_entry_point_removes_the_images_and_a_group_alone_keeps_its_user_only_in_a_task() {
    let image = ImageConfig { user: "app:app".into(), ..image() };
    let mut c = config();
    c.spec.command = vec![String::new()];
    c.spec.args = vec!["/bin/own".into(), "-v".into()];
    c.spec.user = ":7".into();
    assert_eq!(resolve_process(&c, &image).unwrap().user, ":7");
    let id = "1".repeat(25);
    let task = id.parse().unwrap();
    let service = id.parse().unwrap();
    let node = id.parse().unwrap();
    c.task = Some(skep_proto::model::engine::TaskOwner { task, service, node });
    let process = resolve_process(&c, &image).unwrap();
    assert_eq!(
        (process.path.as_str(), &process.args[..], process.user.as_str()),
        ("/bin/own", &["-v".to_owned()][..], "app:7")
    );
    c.spec.args.clear();
    assert_eq!(resolve_process(&c, &image), Err(SpecError::NoCommand));
}

#[test]
fn mounts_are_ordered_by_depth_and_keep_their_options() {
    let mut c = config();
    c.spec.mounts = vec![Mount {
        kind: MountKind::Tmpfs,
        source: String::new(),
        target: "/t".into(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: Some(TmpfsOptions { size: 4096, mode: 0o700, options: vec!["exec".into(), "uid=7".into()] }),
    }];
    let mount = |kind, target: &str, writable| ResolvedMount {
        kind,
        name: String::new(),
        source: "/src".into(),
        target: target.into(),
        writable,
        propagation: String::new(),
    };
    let given = [mount("bind", "/a/b", false), mount("volume", "/a", true), mount("tmpfs", "/t", true)];
    let spec = spec_of(&c, &given, &Netns::New);
    let got: Vec<&Value> = spec["mounts"].as_array().unwrap().iter().skip(6).collect();
    assert_eq!(
        got[2],
        &json!({"destination": "/etc/hosts", "type": "bind", "source": "/node/hosts", "options": ["rbind", "rprivate"]})
    );
    assert_eq!(got[0]["destination"], "/a");
    assert_eq!(got[1]["options"], json!(["nosuid", "nodev", "size=4096", "mode=700", "exec", "uid=7"]));
    assert_eq!(got[3]["options"], json!(["rbind", "rprivate", "rro"]));
    c.spec.mounts[0].target = "/a/b".into();
    c.spec.mounts[0].bind = Some(BindOptions { read_only_non_recursive: true, ..BindOptions::default() });
    let spec = spec_of(&c, &given[..1], &Netns::New);
    assert_eq!(spec["mounts"].as_array().unwrap().last().unwrap()["options"], json!(["rbind", "rprivate", "ro"]));
}

#[test]
fn ulimits_have_the_kernels_names_and_minus_one_is_unlimited() {
    let mut c = config();
    c.spec.ulimits = vec![Ulimit { name: "nofile".into(), soft: 10, hard: -1 }];
    let want = json!([{"type": "RLIMIT_NOFILE", "soft": 10, "hard": u64::MAX}]);
    assert_eq!(spec_of(&c, &[], &Netns::New)["process"]["rlimits"], want);
    assert_eq!(limits(&[Ulimit { name: "wings".into(), soft: 1, hard: 1 }]), Err(SpecError::Ulimit("wings".into())));
}

#[test]
fn signals_are_names_or_numbers() {
    let n = |s: &str| parse_signal(s).ok();
    assert_eq!([n("SIGTERM"), n("term"), n("9"), n("SIGRTMIN+3"), n("WINCH")], [15, 15, 9, 37, 28].map(Some));
    assert_eq!([n("0"), n("65"), n("SIGNOPE"), n("")], [None; 4]);
}

#[test]
fn a_ulimit_above_the_daemons_own_is_refused_without_cap_sys_resource() {
    let given = limits(&[Ulimit { name: "nofile".into(), soft: 10, hard: 100 }]).unwrap();
    let own = |number| (number == 7).then_some(99);
    let refused = can_be_set(&given, false, own).unwrap_err().to_string();
    assert!(refused.starts_with("ulimit nofile=100 exceeds the daemon's own hard limit of 99"), "{refused}");
    assert_eq!(can_be_set(&given, true, own), Ok(()));
    assert_eq!(can_be_set(&given, false, |_| Some(100)), Ok(()));
    assert_eq!(can_be_set(&given, false, |_| None), Ok(()));
}
