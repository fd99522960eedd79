//! Containers in lists and inspections.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::model::container::{Driver, MountKind};
use skep_proto::model::engine::{Container, ContainerConfig, ContainerRestart, ContainerStatus, NetworkMode};
use skep_proto::model::isolation::{MASKED_PATHS, READONLY_PATHS};
use skep_proto::model::{ContainerId, HealthStatus, ProbeResult, Timestamp};
use skep_proto::signal;

use super::container_spec::{show_healthcheck, show_ulimit};
use super::endpoint_view::{bindings, network_settings, networks, ports, requested_mac};
use super::{container_mounts, isolation, limits, links, mount, service};
use crate::time::{human_duration, rfc3339, rfc3339_or_zero};
use crate::types::Empty;
use crate::types::container as json;
use crate::types::host_config::{HostConfig, LogConfig, RestartPolicy};
use crate::types::image::GraphDriver;

/// Disk usage of a container in bytes: its writable layer, and its image.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    pub written: u64,
    pub image: u64,
}

impl Size {
    /// `SizeRw`, which Docker omits from lists when it is zero.
    fn rw(self) -> Option<i64> {
        i64::try_from(self.written).ok().filter(|bytes| *bytes > 0)
    }

    fn root_fs(self) -> u64 {
        self.image.saturating_add(self.written)
    }
}

pub fn inspect(container: &Container, size: Option<Size>) -> json::ContainerInspect {
    let config = &container.config;
    let process = &container.process;
    let state = &container.state;
    let is = |status| state.status == status;
    let host_config = host_config(container);
    json::ContainerInspect {
        id: config.id.to_string(),
        created: rfc3339(container.created_at),
        path: process.path.clone(),
        args: process.args.clone(),
        state: json::State {
            status: state.status.as_str().to_owned(),
            running: is(ContainerStatus::Running) || is(ContainerStatus::Paused) || is(ContainerStatus::Restarting),
            paused: is(ContainerStatus::Paused),
            restarting: is(ContainerStatus::Restarting),
            oom_killed: state.oom_killed,
            dead: is(ContainerStatus::Dead),
            pid: state.pid,
            exit_code: state.exit_code,
            error: state.error.clone(),
            started_at: rfc3339_or_zero(state.started_at),
            finished_at: rfc3339_or_zero(state.finished_at),
            health: health(container),
        },
        image: container.image_id.clone(),
        resolv_conf_path: container.etc.resolv_conf.display().to_string(),
        hostname_path: container.etc.hostname.display().to_string(),
        hosts_path: container.etc.hosts.display().to_string(),
        log_path: container.log_path.display().to_string(),
        name: format!("/{}", config.shown_name()),
        restart_count: container.restart_count,
        driver: "overlay2".to_owned(),
        platform: "linux".to_owned(),
        mount_label: "".to_owned(),
        process_label: "".to_owned(),
        app_armor_profile: "".to_owned(),
        exec_ids: (!container.execs.is_empty()).then(|| container.execs.clone()),
        graph_driver: GraphDriver { data: overlay(container), name: "overlay2".to_owned() },
        size_rw: size.and_then(|size| i64::try_from(size.written).ok()),
        size_root_fs: size.map(Size::root_fs),
        mounts: container_mounts::show(container, &host_config),
        host_config,
        config: self::config(container),
        network_settings: network_settings(container),
    }
}

/// The directories of the root file system. A running container's is mounted in its own namespace, which is where
/// `MergedDir` leads to then.
fn overlay(container: &Container) -> Option<BTreeMap<String, String>> {
    let dirs = &container.overlay;
    let below: Vec<String> = dirs.layers.iter().rev().map(|layer| layer.display().to_string()).collect();
    let merged = match container.state.pid {
        0 => dirs.merged.display().to_string(),
        pid => format!("/proc/{pid}/root"),
    };
    let of = |dir: &std::path::Path| dir.display().to_string();
    let data = [
        ("LowerDir", below.join(":")),
        ("MergedDir", merged),
        ("UpperDir", of(&dirs.upper)),
        ("WorkDir", of(&dirs.work)),
    ];
    (!below.is_empty()).then(|| data.map(|(key, dir)| (key.to_owned(), dir)).into())
}

/// Docker's clients before API 1.45 look for the short id among the aliases, and connect a container again without it.
pub fn with_short_id(mut shown: json::ContainerInspect) -> json::ContainerInspect {
    let short: String = shown.id.chars().take(12).collect();
    for endpoint in shown.network_settings.networks.values_mut().filter(|endpoint| endpoint.dns_names.is_some()) {
        endpoint.aliases.get_or_insert_default().push(short.clone());
    }
    shown
}

pub fn summary(container: &Container, now: Timestamp, size: Option<Size>) -> json::ContainerSummary {
    let config = &container.config;
    let posted = posted(config);
    let network_mode = network_mode(config, posted.as_ref());
    let posted = posted.unwrap_or_else(|| rebuilt_host_config(config));
    json::ContainerSummary {
        id: config.id.to_string(),
        names: [config.shown_name()]
            .into_iter()
            .chain(container.linked_as.iter().map(String::as_str))
            .map(|name| format!("/{name}"))
            .collect(),
        image: config.shown_image().to_owned(),
        image_id: container.image_id.clone(),
        command: command_line(container),
        created: i64::try_from(container.created_at.0 / 1000).unwrap_or(i64::MAX),
        ports: ports(container),
        size_rw: size.and_then(Size::rw),
        size_root_fs: size.map(Size::root_fs),
        labels: container.process.labels.clone(),
        state: container.state.status.as_str().to_owned(),
        status: status_line(container, now),
        host_config: json::SummaryHostConfig { network_mode, annotations: config.isolation.annotations.clone() },
        network_settings: json::SummaryNetworks { networks: networks(container) },
        mounts: container_mounts::show(container, &posted),
        health: None,
    }
}

/// Lists have it since API 1.52.
pub fn health_summary(container: &Container) -> json::HealthSummary {
    let failing_streak = container.health.as_ref().map_or(0, |health| health.failing_streak);
    json::HealthSummary { status: health_word(container).to_owned(), failing_streak }
}

/// Whether the container has a process.
pub(super) fn is_up(status: ContainerStatus) -> bool {
    match status {
        ContainerStatus::Running | ContainerStatus::Paused => true,
        ContainerStatus::Created
        | ContainerStatus::Restarting
        | ContainerStatus::Removing
        | ContainerStatus::Exited
        | ContainerStatus::Dead => false,
    }
}

/// Docker's name for a container's health; `none` without a health check. A stopped container is never healthy.
pub fn health_word(container: &Container) -> &'static str {
    match &container.health {
        None => "none",
        Some(_) if !is_up(container.state.status) => HealthStatus::Unhealthy.as_str(),
        Some(health) => health.status.as_str(),
    }
}

fn health(container: &Container) -> Option<json::Health> {
    let health = container.health.as_ref()?;
    let result = |result: &ProbeResult| json::HealthcheckResult {
        start: rfc3339(result.start),
        end: rfc3339(result.end),
        exit_code: result.exit_code,
        output: result.output.clone(),
    };
    Some(json::Health {
        status: health_word(container).to_owned(),
        failing_streak: health.failing_streak,
        log: health.log.iter().map(result).collect(),
    })
}

/// Such as `Up 5 minutes (healthy)`, `Exited (0) 2 hours ago`, `Created`.
fn status_line(container: &Container, now: Timestamp) -> String {
    let state = &container.state;
    let ago = |at: Option<Timestamp>| human_duration(at.map_or(Duration::ZERO, |t| now.since(t)));
    match state.status {
        ContainerStatus::Created => "Created".into(),
        ContainerStatus::Running if container.lacks_lease => format!("Up {} (Frozen)", ago(state.started_at)),
        ContainerStatus::Running => match health_word(container) {
            "none" => format!("Up {}", ago(state.started_at)),
            "starting" => format!("Up {} (health: starting)", ago(state.started_at)),
            word => format!("Up {} ({word})", ago(state.started_at)),
        },
        ContainerStatus::Paused => format!("Up {} (Paused)", ago(state.started_at)),
        ContainerStatus::Restarting => {
            format!("Restarting ({}) {} ago", state.exit_code, ago(state.finished_at))
        }
        ContainerStatus::Removing => "Removal In Progress".into(),
        ContainerStatus::Exited => format!("Exited ({}) {} ago", state.exit_code, ago(state.finished_at)),
        ContainerStatus::Dead => "Dead".into(),
    }
}

/// Path and arguments. Arguments with spaces are quoted (moby `daemon/list.go`).
fn command_line(container: &Container) -> String {
    let process = &container.process;
    let mut line = process.path.clone();
    for word in &process.args {
        line.push(' ');
        if word.contains(' ') {
            line.push_str(&format!("'{word}'"));
        } else {
            line.push_str(word);
        }
    }
    line
}

fn config(container: &Container) -> json::Config {
    let config = &container.config;
    let process = &container.process;
    let spec = &config.spec;
    let given = |list: &[String]| (!list.is_empty()).then(|| list.to_vec());
    json::Config {
        // The node's is not the client's setting, and a copy of the container could not be created with it.
        hostname: if config.isolation.host_uts { String::new() } else { process.hostname.clone() },
        domainname: config.isolation.domainname.clone(),
        user: process.user.clone(),
        attach_stdin: config.attach.stdin,
        attach_stdout: config.attach.stdout,
        attach_stderr: config.attach.stderr,
        exposed_ports: container
            .exposed
            .iter()
            .map(|(protocol, port)| (format!("{port}/{}", service::protocol_word(*protocol)), Empty {}))
            .collect(),
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        stdin_once: config.stdin_once,
        env: Some(environment(container)),
        cmd: given(&process.command),
        healthcheck: process.healthcheck.as_ref().map(show_healthcheck),
        image: config.shown_image().to_owned(),
        volumes: container_mounts::anonymous_volumes(container),
        mac_address: requested_mac(container),
        working_dir: process.dir.clone(),
        entrypoint: given(&process.entrypoint),
        labels: Some(process.labels.clone()),
        stop_signal: stop_signal(container),
        stop_timeout: spec.stop_grace.map(|grace| i64::try_from(grace.as_secs()).unwrap_or(-1)),
        ..Default::default()
    }
}

/// The client's text, or the name of the image's signal. Empty for the default signal.
fn stop_signal(container: &Container) -> String {
    let given = &container.config.spec.stop_signal;
    let resolved = container.process.stop_signal;
    if !given.is_empty() || [0, signal::TERM].contains(&resolved) { given.clone() } else { signal::name(resolved) }
}

/// The process's variables, and the names without a value, which remove variables of the image.
fn environment(container: &Container) -> Vec<String> {
    let mut resolved = container.process.env.iter();
    // Each name keeps its position in the request.
    let next = |entry: &String| if entry.contains('=') { resolved.next().cloned() } else { Some(entry.clone()) };
    let mut all: Vec<String> = container.config.spec.env.iter().filter_map(next).collect();
    all.extend(resolved.cloned());
    all
}

/// The posted configuration, with dockerd's defaults and the settings that can change later.
fn host_config(container: &Container) -> HostConfig {
    let config = &container.config;
    let posted = posted(config);
    let network_mode = network_mode(config, posted.as_ref());
    let posted = posted.unwrap_or_else(|| rebuilt_host_config(config));
    let limits = config.resources.limits.clone().unwrap_or_default();
    let or = |given: String, default: &str| if given.is_empty() { default.to_owned() } else { given };
    let hidden = |given: Option<Vec<String>>, default: &[&str]| match config.privileged {
        true => None,
        false => Some(given.unwrap_or_else(|| default.iter().map(|path| (*path).to_owned()).collect())),
    };
    let isolation = &config.isolation;
    let shared = |of: Option<ContainerId>, mode: String| of.map_or(mode, |id| format!("container:{id}"));
    let posted = HostConfig {
        log_config: log_config(config),
        network_mode,
        restart_policy: restart(config.identity.as_ref().map_or(config.restart, |identity| identity.restart)),
        links: links::show(config),
        cgroupns_mode: if isolation.host_cgroups == Some(true) { "host" } else { "private" }.to_owned(),
        ipc_mode: shared(
            isolation.ipc_of,
            or(posted.ipc_mode, if isolation.shareable_ipc { "shareable" } else { "private" }),
        ),
        pid_mode: shared(isolation.pid_of, posted.pid_mode),
        shm_size: if posted.shm_size == 0 { 64 << 20 } else { posted.shm_size },
        runtime: or(isolation.runtime.clone(), "runc"),
        masked_paths: hidden(posted.masked_paths, &MASKED_PATHS),
        readonly_paths: hidden(posted.readonly_paths, &READONLY_PATHS),
        ..posted
    };
    limits::show(&limits, &config.cgroup, posted)
}

/// The effective driver and options, which may be the node's default.
fn log_config(config: &ContainerConfig) -> LogConfig {
    let Driver { name, options } = config.log.clone().unwrap_or_default();
    LogConfig { kind: if name.is_empty() { "json-file".to_owned() } else { name }, config: options }
}

/// `None` for containers of tasks, and for containers of releases that did not store the posted configuration.
fn posted(config: &ContainerConfig) -> Option<HostConfig> {
    serde_json::from_str(&config.posted).ok()
}

/// Rebuilds the posted configuration from the container's settings.
fn rebuilt_host_config(config: &ContainerConfig) -> HostConfig {
    let spec = &config.spec;
    let list = |items: &[String]| (!items.is_empty()).then(|| items.to_vec());
    let binds: Vec<String> = spec.mounts.iter().filter_map(mount::show_bind).collect();
    let structured = spec
        .mounts
        .iter()
        .filter(|m| mount::show_bind(m).is_none() && !(m.kind == MountKind::Volume && m.source.is_empty()))
        .map(mount::show)
        .collect();
    let dns = spec.dns.clone().unwrap_or_default();
    let isolation = &config.isolation;
    let host = |is_host: bool| if is_host { "host".to_owned() } else { String::new() };
    let open = || isolation.system_paths_unconfined.then(Vec::new);
    HostConfig {
        binds: list(&binds),
        port_bindings: bindings(config.shown_ports()),
        auto_remove: config.auto_remove,
        cap_add: list(&spec.cap_add),
        cap_drop: list(&spec.cap_drop),
        dns: Some(dns.nameservers.iter().map(ToString::to_string).collect()),
        dns_options: Some(dns.options),
        dns_search: Some(dns.search),
        extra_hosts: list(&spec.hosts.iter().map(|line| extra_host(line)).collect::<Vec<_>>()),
        group_add: list(&spec.groups),
        ipc_mode: if isolation.no_shm { "none".to_owned() } else { host(isolation.host_ipc) },
        pid_mode: host(isolation.host_pid),
        uts_mode: host(isolation.host_uts),
        security_opt: list(&isolation.security_options),
        devices: Some(isolation::show_devices(&isolation.devices)),
        device_cgroup_rules: list(&isolation.device_rules),
        privileged: config.privileged,
        readonly_rootfs: spec.read_only,
        shm_size: i64::try_from(isolation.shm_size).unwrap_or(i64::MAX),
        sysctls: spec.sysctls.clone(),
        ulimits: Some(spec.ulimits.iter().map(show_ulimit).collect()),
        mounts: structured,
        masked_paths: open(),
        readonly_paths: open(),
        init: if isolation.init_by_default { None } else { spec.init },
        ..Default::default()
    }
}

/// Converts `IP NAME` to `NAME:IP`, the format of `--add-host`.
fn extra_host(line: &str) -> String {
    line.split_once(' ').map_or_else(|| line.to_owned(), |(ip, name)| format!("{name}:{ip}"))
}

fn restart(policy: ContainerRestart) -> RestartPolicy {
    let (name, maximum_retry_count) = match policy {
        ContainerRestart::No => ("no", 0),
        ContainerRestart::Always => ("always", 0),
        ContainerRestart::UnlessStopped => ("unless-stopped", 0),
        ContainerRestart::OnFailure(times) => ("on-failure", times.into()),
    };
    RestartPolicy { name: name.into(), maximum_retry_count }
}

/// The network mode that the client posted, even if the container has joined or left networks since. Like dockerd,
/// shows `default` as `bridge`, except for containers of tasks.
fn network_mode(config: &ContainerConfig, posted: Option<&HostConfig>) -> String {
    let mode = match &config.network {
        NetworkMode::Container(id) => return format!("container:{id}"),
        NetworkMode::ContainerNamed(name) => return format!("container:{name}"),
        NetworkMode::Sandbox(_) => return "default".into(),
        NetworkMode::Host => "host",
        NetworkMode::None => "none",
        NetworkMode::Bridge => "bridge",
        NetworkMode::Networks(list) => list.first().map_or("bridge", |n| n.network.as_str()),
    };
    match posted.map(|posted| posted.network_mode.as_str()) {
        None => mode.to_owned(),
        Some("" | "default") => "bridge".into(),
        Some(posted) => posted.to_owned(),
    }
}
