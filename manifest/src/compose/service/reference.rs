//! Writes `docs/reference/compose-keys.md` by reading an example of each key, and checks that it is current.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use super::keys;
use crate::fake::{self, FakeDisk};
use crate::reader::Options;

const RECORD: &str = "SKEP_RECORD=1 cargo test -p skep-manifest --lib reference";

const INTRODUCTION: &str = "\
What `skep apply` and `skep stack deploy` do with each key of a service. Each row shows how the two commands treat the
example. They may refuse another value of the same key, and then say why. [Compose keys](compose.md) explains what
differs from Compose on one host, and [settings](settings.md) has the `x-` keys and labels of skep.";

const NAMES: &str = "compose.md#names";
const PORTS: &str = "compose.md#ports";
const NETWORKS: &str = "compose.md#networks";
const PRIVILEGES: &str = "compose.md#privileges-and-dockers-socket";
const OTHER: &str = "compose.md#other-keys";

/// An example of each key, and the page that says more.
const EXAMPLES: &[(&str, &str)] = &[
    ("annotations: {team: shop}", OTHER),
    ("attach: false", ""),
    ("blkio_config: {weight: 300}", ""),
    ("build: .", "../deploy/builds.md"),
    ("cap_add: [NET_ADMIN]", ""),
    ("cap_drop: [ALL]", ""),
    ("cgroup: host", PRIVILEGES),
    ("cgroup_parent: shop.slice", ""),
    ("command: serve --port 80", ""),
    ("configs: [site]", "../deploy/apply.md"),
    ("container_name: shop", NAMES),
    ("cpu_count: 2", ""),
    ("cpu_percent: 50", ""),
    ("cpu_period: 100000", OTHER),
    ("cpu_quota: 50000", OTHER),
    ("cpu_rt_period: 1400us", ""),
    ("cpu_rt_runtime: 400ms", ""),
    ("cpu_shares: 512", OTHER),
    ("cpus: 0.5", OTHER),
    ("cpuset: 0-1", OTHER),
    ("credential_spec: {file: spec.json}", ""),
    ("depends_on: [db]", "updates.md#dependencies"),
    ("deploy: {replicas: 3}", "../deploy/updates.md"),
    ("develop: {watch: [{path: ., action: rebuild}]}", ""),
    ("device_cgroup_rules: ['c 1:3 mr']", PRIVILEGES),
    ("devices: [/dev/dri]", PRIVILEGES),
    ("dns: [192.0.2.53]", ""),
    ("dns_opt: [use-vc]", ""),
    ("dns_search: [example.com]", ""),
    ("domainname: example.com", OTHER),
    ("entrypoint: /start", ""),
    ("env_file: shop.env", "../deploy/apply.md"),
    ("environment: {MODE: live}", ""),
    ("expose: [80]", ""),
    ("extends: db", ""),
    ("external_links: [cache]", ""),
    ("extra_hosts: ['host:host-gateway']", NAMES),
    ("gpus: all", PRIVILEGES),
    ("group_add: [mail]", ""),
    ("healthcheck: {test: /check}", "updates.md#ready"),
    ("hostname: shop", NAMES),
    ("image: nginx", ""),
    ("init: true", ""),
    ("ipc: host", PRIVILEGES),
    ("isolation: process", ""),
    ("label_file: shop.env", ""),
    ("labels: {team: shop}", ""),
    ("links: ['db:database']", NAMES),
    ("logging: {driver: local}", "daemon.md#logs-of-containers"),
    ("mac_address: 02:42:ac:11:00:02", ""),
    ("mem_limit: 1g", OTHER),
    ("mem_reservation: 256m", OTHER),
    ("mem_swappiness: 10", OTHER),
    ("memswap_limit: 2g", OTHER),
    ("models: [llm]", ""),
    ("network_mode: service:db", NETWORKS),
    ("networks: [default]", NETWORKS),
    ("oom_kill_disable: true", ""),
    ("oom_score_adj: 500", OTHER),
    ("pid: host", PRIVILEGES),
    ("pids_limit: 100", OTHER),
    ("platform: linux/amd64", ""),
    ("ports: ['8080:80']", PORTS),
    ("post_start: [{command: /warm}]", OTHER),
    ("pre_start: [{command: /migrate}]", "updates.md#pre-deploy-steps"),
    ("pre_stop: [{command: /flush}]", OTHER),
    ("privileged: true", PRIVILEGES),
    ("profiles: [debug]", "../deploy/apply.md"),
    ("provider: {type: cloud}", ""),
    ("pull_policy: always", ""),
    ("read_only: true", ""),
    ("restart: unless-stopped", "compose.md#restarts"),
    ("runtime: nvidia", PRIVILEGES),
    ("scale: 3", OTHER),
    ("secrets: [password]", "../deploy/apply.md"),
    ("security_opt: [no-new-privileges]", OTHER),
    ("shm_size: 256m", OTHER),
    ("stdin_open: true", ""),
    ("stop_grace_period: 1m", ""),
    ("stop_signal: SIGINT", ""),
    ("storage_opt: {size: 20G}", ""),
    ("sysctls: {net.core.somaxconn: 1024}", ""),
    ("tmpfs: /run", "../deploy/storage.md"),
    ("tty: true", ""),
    ("ulimits: {nofile: 65536}", ""),
    ("use_api_socket: true", ""),
    ("user: '1000'", ""),
    ("userns_mode: host", OTHER),
    ("uts: host", PRIVILEGES),
    ("volumes: ['data:/data']", "../deploy/storage.md"),
    ("volumes_from: [db]", ""),
    ("working_dir: /app", ""),
];

fn key(example: &str) -> &str {
    example.split_once(':').unwrap().0
}

/// What the reader says to a service with this line.
fn answer(example: &str, is_swarm: bool) -> String {
    // The reader accepts it, but the command builds nothing.
    if is_swarm && key(example) == "build" {
        return "ignored".to_owned();
    }
    let others = ["image: web", "mem_limit: 1g"].map(|line| if key(line) == key(example) { "" } else { line });
    let others = others.join("\n    ");
    let file = format!(
        "services:\n  db: {{image: db}}\n  web:\n    {example}\n    {others}\nvolumes: {{data: }}\n\
         secrets: {{password: {{external: true}}}}\nconfigs: {{site: {{external: true}}}}\n"
    );
    let disk = FakeDisk::with(&[("shop.env", "MODE=live"), ("Dockerfile", "FROM scratch")]);
    // Without the place and the key, which the row has.
    let reason = |line: &str| {
        let message = line.split_once(": ").map_or(line, |(_, message)| message);
        message.strip_prefix(&format!("{}: ", key(example))).unwrap_or(message).replace('|', "\\|")
    };
    match fake::read(&[("f.yml", &file)], &Options { is_swarm, ..fake::options() }, &disk) {
        Err(_) if is_swarm => "refused".to_owned(),
        Err(problems) => format!("**refused**: {}", reason(problems.to_string().lines().next().unwrap())),
        Ok(stack) => match stack.warnings.iter().find(|warning| warning.starts_with("f.yml:4:")) {
            Some(_) if is_swarm => "warning".to_owned(),
            Some(warning) => format!("warning: {}", reason(warning)),
            None => "yes".to_owned(),
        },
    }
}

fn page() -> String {
    let mut page = format!("# Compose reference\n\n{INTRODUCTION}\n\n");
    page.push_str("| key | example | `skep apply` | `stack deploy` |\n|---|---|---|---|\n");
    for (example, more) in EXAMPLES {
        let (key, value) = example.split_once(": ").unwrap();
        let name = if more.is_empty() { format!("`{key}`") } else { format!("[`{key}`]({more})") };
        writeln!(page, "| {name} | `{value}` | {} | {} |", answer(example, false), answer(example, true)).unwrap();
    }
    format!("{page}\n`{RECORD}` writes this page.\n")
}

#[test]
fn every_key_has_an_example() {
    let advised = keys::REFUSED.iter().chain(keys::HARMLESS).chain(keys::WITHOUT_EFFECT).map(|(key, _)| *key);
    let all: BTreeSet<&str> = keys::KNOWN.iter().copied().chain(advised).collect();
    assert_eq!(
        EXAMPLES.iter().map(|(example, _)| key(example)).collect::<Vec<_>>(),
        all.into_iter().collect::<Vec<_>>()
    );
}

#[test]
fn the_page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/compose-keys.md");
    let page = page();
    if std::env::var_os("SKEP_RECORD").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|kept| kept == page);
    assert!(is_current, "docs/reference/compose-keys.md is old: run {RECORD}");
}
