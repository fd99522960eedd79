//! The Docker API with tokens: a role's, and one that is limited to a stack.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use anyhow::Context;
use skep_tests::chromium::Chromium;
use skep_tests::{Lab, eventually, images};

const BLOG: &str = "
services:
  web: {image: skep/whoami, x-route: 'http://blog.test', secrets: [key], volumes: [data:/data]}
secrets: {key: {file: Dockerfile}}
volumes: {data: {}}";

const SHOP: &str = "
services:
  web:
    build: .
    command: sh -c 'cat /version /run/secrets/key; exec sleep 600'
    stop_grace_period: 0s
    secrets: [key]
    volumes: [data:/data]
    ports: [30080:80]
secrets: {key: {file: key}}
volumes: {data: {}}";

/// Keys of a service, the rest of its file, and a part of the refusal.
const REFUSED: [(&str, &str, &str); 28] = [
    ("volumes: ['/:/host']", "", "the mount of /"),
    ("volumes: [v:/v]", "volumes: {v: {driver_opts: {type: none, o: bind, device: /}}}", "a volume with a driver"),
    ("volumes: [v:/v]", "volumes: {v: {name: blog_data}}", "the volume blog_data"),
    ("volumes: [v:/v]", "volumes: {v: {name: shop_old_data}}", "the volume shop_old_data"),
    ("volumes: [v:/v]", "volumes: {v: {name: 'shop_{{.Service.Name}}'}}", "the volume shop_{{"),
    ("volumes: [v:/v]", "volumes: {v: {labels: {skep.restore-from: far/blog_data}}}", "skep.restore-from"),
    ("privileged: true", "", "privileges"),
    ("devices: [/dev/kmsg]", "", "privileges"),
    ("security_opt: [seccomp=unconfined]", "", "privileges"),
    ("cap_add: [SYS_ADMIN]", "", "capabilities"),
    ("sysctls: {kernel.shmmax: 1}", "", "kernel.shmmax"),
    ("ulimits: {rtprio: 99}", "", "rtprio"),
    ("oom_score_adj: -1000", "", "oom_score_adj"),
    ("logging: {driver: syslog}", "", "log driver"),
    ("network_mode: host", "", "the network host"),
    ("networks: [n]", "networks: {n: {name: blog_default, external: true}}", "the network blog_default"),
    ("networks: [n]", "networks: {n: {ipam: {config: [{subnet: 10.99.0.0/24}]}}}", "subnets"),
    ("networks: [n]", "networks: {n: {driver_opts: {encrypted: 'false'}}}", "without options"),
    ("secrets: [s]", "secrets: {s: {name: blog_key, external: true}}", "the secret blog_key"),
    ("configs: [c]", "configs: {c: {name: blog.revision.1.1, external: true}}", "the config blog.revision"),
    ("ports: ['22:80']", "", "the port 22"),
    ("x-route: 'http://blog.test/login'", "", "the host blog.test"),
    ("x-route: 'http://*.shop.test'", "", "several hosts"),
    ("deploy: {labels: {skep.route: 'http://shop.test', skep.route.basic-auth: blog_key}}", "", "the secret blog_key"),
    ("deploy: {labels: {io.skep.guest-of: x}}", "", "io.skep.guest-of"),
    ("deploy: {labels: {traefik.enable: 'true'}}", "", "traefik.enable"),
    ("labels: {com.docker.swarm.task.id: x}", "", "com.docker.swarm.task.id"),
    (
        "deploy: {resources: {reservations: {generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}]}}}",
        "",
        "generic",
    ),
];

/// `program` is the variable that names it, and `folder` has `ca.pem`.
fn client(lab: &Lab, folder: &std::path::Path, program: &str, words: &str, token: &str) -> Command {
    let mut command = Command::new(std::env::var(program).unwrap());
    command.args(words.split(' ')).env("DOCKER_CONFIG", folder).env_remove("DOCKER_CONTEXT");
    command.env("DOCKER_HOST", format!("tcp://{}:7443", lab.address("m1"))).current_dir(folder);
    command.env("DOCKER_TLS_VERIFY", "1").env("DOCKER_CERT_PATH", folder).env("SKEP_TOKEN", token);
    command.env("DOCKER_CUSTOM_HEADERS", format!("Authorization=Bearer {token}"));
    command
}

/// What a command prints, also when it fails.
fn said(command: &mut Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
#[ignore = "needs root"]
fn a_token_deploys_its_stack_and_reaches_nothing_else() {
    let lab = Lab::up(1, 0, &["--daemon-arg=--dashboard=0.0.0.0:7443"]);
    images::load_busybox(&lab);
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    write("ca.pem", &lab.skep("m1", "swarm ca").unwrap());
    let with = |program: &str, words: &str, token: &str| said(&mut client(&lab, folder.path(), program, words, token));
    let create = |words: &str| lab.skep("m1", &format!("token create {words}")).unwrap().trim().to_owned();
    let admin = create("admin --role admin");
    let viewer = create("viewer");
    let ci = create("ci --stack shop");
    let skep = |token: &str, words: &str| with("SKEP", words, token);
    let shows = |token: &str, words: &str, expected: &str| {
        let said = skep(token, words);
        assert!(said.contains(expected), "{words}: {said}");
    };
    write("Dockerfile", "FROM busybox:test\nRUN --mount=type=cache,target=/c echo one >/version");
    write("key", "opens\n");
    write("blog.yml", BLOG);
    write("shop.yml", SHOP);
    ["blog", "shop_old"].iter().for_each(|stack| {
        write("other.yml", &BLOG.replace("blog.test", &format!("{}.test", stack.replace('_', "-"))));
        skep(&admin, &format!("apply -f other.yml --stack {stack}"));
    });
    shows(&viewer, "service ls", "blog_web");
    shows(&viewer, "service rm blog_web", "read-only");
    shows("skt_ci_0", "service ls", "was removed");

    let logs = |expected: &str| {
        eventually(expected, || {
            let logs = skep(&ci, "service logs --raw shop_web");
            anyhow::ensure!(logs.contains(expected), "{logs}");
            Ok(())
        });
    };
    let applied = skep(&ci, "apply -f shop.yml --stack shop");
    assert_eq!(skep(&ci, "service ls --format {{.Name}},{{.Replicas}}"), "shop_web,1/1\n", "{applied}");
    logs("one\nopens\n");
    write("Dockerfile", "FROM busybox:test\nRUN echo two >/version\nLABEL traefik.enable=true own=kept");
    skep(&ci, "apply -f shop.yml --stack shop");
    logs("two\nopens\n");
    a_proxy_sees_no_label_of_the_image(&lab);
    let rolled_back = skep(&ci, "stack rollback shop");
    assert_eq!(skep(&admin, "service exec shop_web cat /version"), "one\n", "{rolled_back}");
    shows(&ci, "stack ps shop", "Running");
    assert_eq!(with("DOCKER_LATER", "service ls --format {{.Name}}", &ci), "shop_web\n");

    for (keys, rest, refusal) in REFUSED {
        write("bad.yml", &format!("services:\n  bad:\n    image: busybox:test\n    {keys}\n{rest}"));
        let said = skep(&ci, "apply -f bad.yml --stack shop");
        assert!(said.contains("limited to stacks") && said.contains(refusal), "{keys} {rest}: {said}");
    }
    let blog = create("blog --stack blog");
    a_protected_volume_is_not_left_behind(&lab, |file| {
        write("bad.yml", file);
        skep(&blog, "apply -f bad.yml --stack blog")
    });
    shows(&ci, "build -t shop_old-web .", "limited to stacks");
    // The volume of a removed stack, also for a service with the name of the one that had it.
    shows(&admin, "stack rm shop_old", "");
    eventually("shop_old is gone", || {
        let left = ["service ls", "network ls", "config ls", "secret ls"].map(|words| skep(&admin, words)).concat();
        anyhow::ensure!(!left.contains("shop_old"), "{left}");
        Ok(())
    });
    write("bad.yml", "services: {old_web: {image: skep/whoami, volumes: [old_data:/v]}}\nvolumes: {old_data: {}}");
    shows(&ci, "apply -f bad.yml --stack shop", "cannot use the volume shop_old_data");
    write("host", "FROM busybox:test\nRUN --network=host true");
    shows(&ci, "build -t shop-a -f host .", "network.host is not allowed");
    write("add", "FROM busybox:test\nADD https://127.0.0.1:7443/ /page");
    shows(&ci, "build -t shop-a -f add .", "takes no addresses");
    for words in [
        "apply -f blog.yml --stack blog",
        "stack history blog",
        "stack export blog",
        "build -t busybox:test .",
        "build -t shop-a --network host .",
        "build -t shop-a --build-arg http_proxy=x .",
        "run busybox:test true",
        "service create busybox:test",
        "service scale shop_web=2",
        "service exec shop_web true",
        "ps",
        "images",
        "secret ls",
        "swarm join-token manager",
        "token create more --role admin",
        "kubeconfig",
    ] {
        shows(&ci, words, "limited to stacks");
    }
    another_stack_is_not_found(&lab, |words| skep(&ci, words));
    history_is_limited(|words| skep(&ci, words), |words| skep(&viewer, words));
    let metrics = ["-k", "-H", &format!("Authorization: Bearer {ci}"), "https://127.0.0.1:7443/metrics"];
    assert!(!lab.curl("m1", &metrics).unwrap_or_default().contains("skep_"));

    // Its code would run with what an admin has added.
    lab.docker("m1", "service update -d --cap-add SYS_ADMIN shop_web").unwrap();
    shows(&ci, "apply -f shop.yml --stack shop", "capabilities");
    lab.skep("m1", "token rm ci").unwrap();
    shows(&ci, "service ls", "was removed");
    a_removed_token_ends_its_exec(&lab, |words| client(&lab, folder.path(), "SKEP", words, &admin));
}

fn another_stack_is_not_found(lab: &Lab, limited: impl Fn(&str) -> String) {
    let task = lab.docker("m1", "service ps -q blog_web").unwrap();
    for words in
        ["service inspect blog_web".into(), "service logs blog_web".into(), format!("service logs {}", task.trim())]
    {
        let said = limited(&words).to_lowercase();
        assert!(said.contains("not found") || said.contains("no such"), "{words}: {said}");
    }
}

fn a_proxy_sees_no_label_of_the_image(lab: &Lab) {
    let labels = lab.docker("m1", "ps --filter label=own=kept --format {{.Labels}}").unwrap();
    assert!(labels.contains("own=kept") && !labels.contains("traefik"), "{labels}");
}

fn a_protected_volume_is_not_left_behind(lab: &Lab, apply: impl Fn(&str) -> String) {
    eventually("the volume is protected", || lab.skep("m1", "volume set blog_data skep.standby=1").map(drop));
    for (part, changed) in [
        ("x-route", "deploy: {labels: {skep.volume-policy: empty}}, x-route"),
        ("x-route", "deploy: {mode: global}, x-route"),
        ("data: {}", "data: {labels: {skep.per-node: 'true'}}"),
    ] {
        let said = apply(&BLOG.replace(part, changed));
        assert!(said.contains("weakens the protection of the volume blog_data"), "{changed}: {said}");
    }
}

/// Each argument runs a command with its token.
fn history_is_limited(ci: impl Fn(&str) -> String, viewer: impl Fn(&str) -> String) {
    let shows = |said: String, expected: &str| assert!(said.contains(expected), "{expected}: {said}");
    for words in ["stack logs blog", "stack failures blog", "stack metrics blog", "changes"] {
        shows(ci(words), "limited to stacks");
    }
    shows(ci("service failures blog_web"), "no such task or service");
    shows(viewer("stack logs --grep ^one shop"), "@m1    | one\n");
    shows(viewer("changes shop_web"), "create");
    let own = ci("stack logs shop");
    assert!(own.contains("| one\n") && !own.contains("@m1"), "{own}");
}

/// `client` makes a command with the admin's token.
fn a_removed_token_ends_its_exec(lab: &Lab, client: impl Fn(&str) -> Command) {
    lab.docker("m1", "run -d --init --name shell busybox:test sleep 600").unwrap();
    let mut exec = client("exec -i shell cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    exec.stdin.as_mut().unwrap().write_all(b"open").unwrap();
    exec.stdout.as_mut().unwrap().read_exact(&mut [0; 4]).unwrap();
    lab.skep("m1", "token rm admin").unwrap();
    eventually("the exec ends", || exec.try_wait()?.map(drop).context("it is open"));
    assert!(!exec.wait().unwrap().success());
}

#[test]
#[ignore = "needs root"]
fn a_manager_that_is_cut_off_trusts_no_token_and_a_link_outlasts_its_preview() {
    let lab = Lab::up(3, 0, &["--daemon-arg=--dashboard=0.0.0.0:7443"]);
    let status = |words: &[&str]| {
        let said = lab.curl("m3", [&["-k", "-o", "/dev/null", "-w", "%{http_code}"], words].concat().as_slice());
        said.unwrap_or_else(|error| format!("{error:#}"))
    };
    let said = lab.skep("m3", "dashboard --url https://127.0.0.1:7443").unwrap();
    let link = said.split_whitespace().find(|word| word.contains("/login/")).unwrap();
    assert_eq!([status(&["-I", link]), status(&[link])], ["200"; 2]);
    let submit = || status(&["-X", "POST", "-H", "Origin: https://127.0.0.1:7443", link]);
    if let Some(mut browser) = Chromium::start_in(&lab.root("m3").join("../netns/m3")).unwrap() {
        browser.open(link).unwrap();
        browser.evaluate("document.querySelector('button').click(), true").unwrap();
        eventually("the browser is signed in", || {
            (browser.evaluate("document.querySelector('#health') !== null")? == true).then_some(()).context("it is not")
        });
    } else {
        skep_test_support::missing::left_out("Chromium");
        assert_eq!(submit(), "200");
    }
    assert!(submit().contains("403"), "it works once");

    let header = format!("Authorization: Bearer {}", lab.skep("m1", "token create ci --role admin").unwrap().trim());
    let list = || status(&["-H", &header, "https://127.0.0.1:7443/containers/json"]);
    eventually("the token works", || (list() == "200").then_some(()).context("it is refused"));
    for other in ["m1", "m2"] {
        lab.lab(&["cut", "m3", other]).unwrap();
    }
    eventually("the token is refused", || {
        let said = list();
        said.contains("returned error: 500").then_some(()).context(said)
    });
    lab.docker("m3", "ps").unwrap();
}
