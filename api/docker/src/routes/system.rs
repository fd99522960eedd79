//! `/_ping`, `/version`, `/info`, `/auth`, `/system/df` (Engine API, System).

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, PRAGMA};
use http::{HeaderValue, Method};
use skep_backend::engine::{ContainerCounts, EngineInfo};
use skep_control::{LocalState, SwarmStatus};
use skep_docker_json::spec::cluster;
use skep_docker_json::time::rfc3339;
use skep_docker_json::types::swarm as json_swarm;
use skep_docker_json::types::system as json;
use skep_proto::platform::host_architecture;
use skep_proto::reference::{DEFAULT_REGISTRY, DEFAULT_SERVER};

use crate::api_version::{ENGINE_VERSION, MAX_VERSION, MIN_VERSION};
use crate::error::ApiError;
use crate::extract::{ApiVersion, Json};
use crate::state::App;

/// Shown as runc's version. The built-in runtime has the name `runc`, which clients and files expect, but runc's
/// advisories and versions do not apply to it.
const NO_RUNC: &str = "none (the built-in runtime is skep-shim)";

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/_ping", get(ping))
        .route("/version", get(version))
        .route("/info", get(info))
        .route("/auth", post(auth))
        .route("/system/df", get(super::disk_usage::show))
}

/// `GET /_ping` (Engine API, System, "Ping"). The headers have the API's version and the node's role in the cluster.
async fn ping(State(app): State<App>, method: Method) -> Response {
    let body = if method == Method::HEAD { "" } else { "OK" };
    let mut response = body.into_response();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store, must-revalidate"));
    headers.insert(PRAGMA, HeaderValue::from_static("no-cache"));
    // CLIs up to 20.10 take their builder from here: 1 is `POST /build` without a session.
    headers.insert("Builder-Version", HeaderValue::from_static("1"));
    let status = app.backend.swarm.status();
    let role = match status.state {
        LocalState::Active if status.is_manager => "active/manager",
        LocalState::Active => "active/worker",
        state => state_word(state),
    };
    headers.insert("Swarm", HeaderValue::from_static(role));
    if method == Method::HEAD {
        headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    response
}

/// `GET /version` (Engine API, System, "Get version").
async fn version(State(app): State<App>) -> Result<axum::Json<json::SystemVersion>, ApiError> {
    let info = app.engine().info().await?;
    let host = &app.host;
    let details = [
        ("ApiVersion", MAX_VERSION.to_string()),
        ("Arch", host_architecture().to_owned()),
        ("BuildTime", host.build_time.clone()),
        ("Experimental", "false".to_owned()),
        ("GitCommit", host.git_commit.clone()),
        // Clients print this field; skep contains no Go.
        ("GoVersion", String::new()),
        ("KernelVersion", info.kernel.clone()),
        ("MinAPIVersion", MIN_VERSION.to_string()),
        ("Os", "linux".to_owned()),
    ];
    let details = details.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    Ok(axum::Json(json::SystemVersion {
        platform: json::PlatformName { name: format!("skep {}", host.version) },
        components: vec![
            json::Component { name: "Engine".to_owned(), version: ENGINE_VERSION.to_owned(), details },
            json::Component {
                name: "skep".to_owned(),
                version: host.version.clone(),
                details: BTreeMap::from([("GitCommit".to_owned(), host.git_commit.clone())]),
            },
        ],
        version: ENGINE_VERSION.to_owned(),
        api_version: MAX_VERSION.to_string(),
        min_api_version: MIN_VERSION.to_string(),
        git_commit: host.git_commit.clone(),
        go_version: String::new(),
        os: "linux".to_owned(),
        arch: host_architecture().to_owned(),
        kernel_version: info.kernel,
        build_time: host.build_time.clone(),
    }))
}

/// `GET /info` (Engine API, System, "Get system information").
async fn info(State(app): State<App>, version: ApiVersion) -> Result<axum::Json<json::SystemInfo>, ApiError> {
    let info = app.engine().info().await?;
    Ok(axum::Json(show_info(info, &app.backend.swarm.status(), version)))
}

fn show_info(info: EngineInfo, swarm: &SwarmStatus, version: ApiVersion) -> json::SystemInfo {
    let ContainerCounts { running, paused, stopped } = info.containers;
    json::SystemInfo {
        id: info.id,
        containers: running + paused + stopped,
        containers_running: running,
        containers_paused: paused,
        containers_stopped: stopped,
        images: info.images,
        driver: "overlay2".to_owned(),
        driver_status: vec![
            ["Backing Filesystem".into(), info.backing_filesystem],
            ["Supports d_type".into(), "true".into()],
        ],
        plugins: json::Plugins {
            volume: std::iter::once("local".to_owned()).chain(info.volume_plugins).collect(),
            network: vec![
                "bridge".to_owned(),
                "host".to_owned(),
                "ipvlan".to_owned(),
                "macvlan".to_owned(),
                "null".to_owned(),
                "overlay".to_owned(),
            ],
            authorization: None,
            log: vec![
                "fluentd".to_owned(),
                "gelf".to_owned(),
                "journald".to_owned(),
                "json-file".to_owned(),
                "local".to_owned(),
                "syslog".to_owned(),
            ],
        },
        memory_limit: info.limits.memory,
        swap_limit: info.limits.swap,
        kernel_memory: false,
        kernel_memory_tcp: (version < ApiVersion(1, 52)).then_some(false),
        cpu_cfs_period: info.limits.cpu_quota,
        cpu_cfs_quota: info.limits.cpu_quota,
        cpu_shares: info.limits.cpu_shares,
        cpu_set: info.limits.cpuset,
        pids_limit: info.limits.pids,
        ipv4_forwarding: true,
        // skep filters bridges with its own tables; clients show a warning when these are false.
        bridge_nf_iptables: true,
        bridge_nf_ip6tables: true,
        debug: false,
        n_fd: info.open_files,
        oom_kill_disable: info.limits.no_oom_kill,
        n_goroutines: info.threads,
        system_time: rfc3339(info.now),
        logging_driver: if info.logging_driver.is_empty() { "json-file".to_owned() } else { info.logging_driver },
        cgroup_driver: "cgroupfs".to_owned(),
        cgroup_version: info.cgroup_version,
        n_events_listener: 0,
        kernel_version: info.kernel,
        operating_system: info.operating_system,
        os_version: info.os_version,
        os_type: "linux".to_owned(),
        architecture: info.architecture,
        index_server_address: DEFAULT_SERVER.to_owned(),
        registry_config: registry_config(&info.insecure_registries, info.registry_mirrors),
        ncpu: info.cpus,
        mem_total: info.memory,
        generic_resources: None,
        docker_root_dir: info.root.display().to_string(),
        http_proxy: String::new(),
        https_proxy: String::new(),
        no_proxy: String::new(),
        name: info.name,
        labels: info.labels.iter().map(|(k, v)| format!("{k}={v}")).collect(),
        experimental_build: false,
        server_version: ENGINE_VERSION.to_owned(),
        runtimes: std::iter::once(("runc".to_owned(), "skep-shim".to_owned()))
            .chain(info.runtimes)
            .map(|(name, path)| (name, json::Runtime { path }))
            .collect(),
        default_runtime: if info.default_runtime.is_empty() { "runc".to_owned() } else { info.default_runtime },
        swarm: show_swarm(swarm),
        live_restore_enabled: true,
        isolation: "".to_owned(),
        init_binary: "".to_owned(),
        containerd_commit: json::Commit::default(),
        runc_commit: json::Commit { id: NO_RUNC.to_owned(), expected: NO_RUNC.to_owned() },
        init_commit: json::Commit::default(),
        security_options: info.security_options,
        firewall_backend: (version >= ApiVersion(1, 49))
            .then_some(json::FirewallBackend { driver: "nftables".to_owned() }),
        warnings: (!info.warnings.is_empty()).then_some(info.warnings),
    }
}

fn registry_config(insecure: &[String], mirrors: Vec<String>) -> json::RegistryConfig {
    let (cidrs, hosts): (Vec<_>, Vec<_>) = insecure.iter().cloned().partition(|r| r.contains('/'));
    let mut cidrs = cidrs;
    cidrs.push("127.0.0.0/8".into());
    let index = |name: &str, secure| json::IndexConfig {
        name: name.to_owned(),
        mirrors: if name == DEFAULT_REGISTRY { mirrors.clone() } else { Vec::new() },
        secure,
        official: name == DEFAULT_REGISTRY,
    };
    let mut index_configs: BTreeMap<_, _> = hosts.iter().map(|h| (h.clone(), index(h, false))).collect();
    index_configs.insert(DEFAULT_REGISTRY.into(), index(DEFAULT_REGISTRY, true));
    json::RegistryConfig {
        nondistributable_cidrs: Vec::new(),
        nondistributable_hostnames: Vec::new(),
        insecure_registry_cidrs: cidrs,
        index_configs,
        mirrors,
    }
}

/// Docker's text (moby `daemon/cluster/swarm.go`).
const TWO_MANAGERS: &str = "WARNING: Running Swarm in a two-manager configuration. This configuration provides\n         \
     no fault tolerance, and poses a high risk to lose control over the cluster.\n         Refer to \
     https://docs.docker.com/engine/swarm/admin_guide/ to configure the\n         Swarm for fault-tolerance.";

fn state_word(state: LocalState) -> &'static str {
    match state {
        LocalState::Inactive => "inactive",
        LocalState::Pending => "pending",
        LocalState::Active => "active",
        LocalState::Error => "error",
        LocalState::Locked => "locked",
    }
}

fn show_swarm(status: &SwarmStatus) -> json_swarm::SwarmInfo {
    json_swarm::SwarmInfo {
        node_id: status.node.map(|n| n.to_string()).unwrap_or_default(),
        node_addr: status.address.map(|a| a.to_string()).unwrap_or_default(),
        local_node_state: state_word(status.state).to_owned(),
        control_available: status.is_manager,
        error: status.error.clone(),
        remote_managers: (!status.managers.is_empty()).then(|| {
            status
                .managers
                .iter()
                .map(|(node, addr)| json_swarm::RemoteManager { node_id: node.to_string(), addr: addr.to_string() })
                .collect()
        }),
        nodes: status.counts.as_ref().map_or(0, |c| c.nodes),
        managers: status.counts.as_ref().map_or(0, |c| c.managers),
        cluster: status.counts.as_ref().map(|c| cluster::show(&c.cluster, false)),
        warnings: if status.counts.as_ref().is_some_and(|c| c.managers == 2) {
            vec![TWO_MANAGERS.to_owned()]
        } else {
            Vec::new()
        },
    }
}

/// `POST /auth` (Engine API, System, "Check auth configuration").
async fn auth(
    State(app): State<App>,
    headers: http::HeaderMap,
    Json(body): Json<json::AuthConfig>,
) -> Result<axum::Json<json::AuthStatus>, ApiError> {
    if !body.identitytoken.is_empty() {
        return Err(ApiError::not_supported("login with an identity token"));
    }
    let server = if body.serveraddress.is_empty() { DEFAULT_SERVER } else { body.serveraddress.as_str() };
    let status = app
        .engine()
        .login(server, &body.username, &body.password, super::images::transfer::user_agent(&headers))
        .await?;
    Ok(axum::Json(json::AuthStatus { identity_token: String::new(), status }))
}
