//! The daemon: its configuration, and how its parts are put together.

mod api;
mod commit_status;
pub mod config;
mod duties;
mod encryption;
pub mod gateway;
mod memory;
pub mod net;
mod network;
mod node;
mod peers;
mod remove;
pub mod repositories;
mod resources;
pub mod restore;
mod shutdown;
mod stacks;
pub mod swarm;
mod sys;
mod systemd;
mod xfs;

use std::fs::{File, Permissions};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use config::{Config, Flags};
use duties::DutyParts;
use futures_util::FutureExt;
use node::NodeServices;
use rustix::fs::FlockOperation;
use skep_dashboard::{Dashboard, Services};
use skep_docker::{self as docker, Host, HttpEngines};
use skep_io::task::{boxed, erase};
use skep_observe::notify;
use skep_observe::observer::Observer;
use skep_operations::Backend;
use skep_operations::access::DEVELOPER_PORT;
use skep_proto::model::ContainerId;
use skep_proto::model::node::Departure;
use swarm::NodeSwarm;
use swarm::host::Settings;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::SubscriberBuilder;
use tracing_subscriber::fmt::format::{DefaultFields, Format};

use skep_control::Swarm;
use skep_kubernetes as kubernetes;

/// How long open API requests may take when the daemon stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// How long to wait for the lock of an earlier daemon that is still ending.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Logs go to standard error. A line that cannot be written is dropped: reporting that there would panic in whichever
/// task logs, for example when the disk is full.
fn log() -> SubscriberBuilder<DefaultFields, Format, LevelFilter, fn() -> std::io::Stderr> {
    tracing_subscriber::fmt().with_writer(std::io::stderr as _).with_ansi(false).log_internal_errors(false)
}

/// Runs the daemon until SIGTERM or SIGINT.
///
/// # Errors
/// When the daemon cannot start.
pub fn run(flags: Flags, commit: &str) -> anyhow::Result<ExitCode> {
    memory::configure();
    let remove = flags.remove;
    let validate = flags.validate;
    let xfs_size = flags.volumes_on_xfs;
    let config = Config::load(flags)?;
    let filter = EnvFilter::try_new(&config.log).with_context(|| format!("--log {}", config.log))?;
    if validate {
        config.api.tls.clone().map(api::Certificates::load).transpose()?;
        config.notes.iter().for_each(|note| eprintln!("{note}"));
        // dockerd's text.
        eprintln!("configuration OK");
        return Ok(ExitCode::SUCCESS);
    }
    log().with_env_filter(filter).init();
    anyhow::ensure!(
        rustix::process::geteuid().is_root(),
        "the daemon needs root: it creates namespaces, mounts and cgroups (rootless is not supported)"
    );
    skep_io::tls::install_provider();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    // Idle threads keep the memory that a burst needed, so end them soon.
    runtime.thread_keep_alive(Duration::from_secs(1));
    let runtime = runtime.enable_all().build()?;
    if let Some(size) = xfs_size {
        return runtime.block_on(xfs::run(&config, size)).map(|()| ExitCode::SUCCESS);
    }
    if remove { runtime.block_on(remove::run(config)) } else { runtime.block_on(serve(config, commit)) }
}

#[boxed(?Send)]
async fn serve(config: Config, commit: &str) -> anyhow::Result<ExitCode> {
    lock_until_exit(&config)?;
    xfs::mount(&config.root)?;
    let early = api::Early::open(&config.api).await?;
    config.notes.iter().for_each(|note| tracing::info!("{note}"));
    config.api.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    let services = Arc::new(NodeServices::start(&config, data_path(&config)).await?);
    let [for_tasks, for_applied] = api::tasks::listen(&config).await?;
    services.containers().rebind(&api::tasks::socket(&config));
    services.containers().rebind(&api::tasks::cluster_socket(&config));
    let swarm = Arc::new(NodeSwarm::new(swarm_settings(&config), services.clone(), services.managers.clone()));
    // Before the API is served: until then a manager would answer that it is none.
    swarm.resume().await;
    let cluster: Arc<dyn Swarm> = swarm.clone();
    let backend = Backend {
        swarm: cluster.clone(),
        engine: services.engine.clone(),
        remote: Arc::new(HttpEngines::new(Arc::new(cluster))),
        clock: Arc::new(node::now),
        requests: Arc::default(),
        author: None,
        tags: None,
    };
    services.image_pins.0.set(backend.clone()).ok().context("the daemon has one backend")?;
    let notifying = backend.clone();
    let of_tokens = backend.clone();
    let docker = docker::router(backend.clone(), host(commit), skep_api::router(backend.clone()));
    let dashboard = dashboard(backend.clone());
    let router = skep_dashboard::api(dashboard.clone())
        .merge(kubernetes::access::router(backend.clone(), config.kubernetes))
        .fallback_service(docker);
    let router = api::timed(router, backend.requests.clone());
    let stop = CancellationToken::new();
    let mut servers = JoinSet::new();
    servers.spawn(erase(serve_kubernetes(&config, commit, backend, swarm.clone(), services.clone(), stop.clone())));
    let engine = (services.engine.clone(), stop.clone());
    servers.spawn(erase(async move {
        engine.0.run(engine.1).await;
        Ok(())
    }));
    let network = (services.network.clone(), stop.clone());
    servers.spawn(erase(async move {
        network.0.layer().watch(network.1).await;
        Ok(())
    }));
    let trim_stop = stop.clone();
    servers.spawn(erase(async move {
        memory::trim(trim_stop).await;
        Ok(())
    }));
    let notify_stop = stop.clone();
    servers.spawn(erase(async move {
        notify::run(notifying, notify_stop).await;
        Ok(())
    }));
    let repositories =
        repositories::Repositories::new(&config.root, &config.run_dir, router.clone(), of_tokens.clone());
    let scratch = config.root.join("recovery");
    skep_stack::protection::clear_scratch(&scratch).await;
    let parts = DutyParts { backend: of_tokens.clone(), deployer: Arc::new(repositories), scratch, stop: stop.clone() };
    services.duties.0.set(parts).ok().context("the daemon starts once")?;
    let watched = swarm.clone();
    let removal_stop = stop.clone();
    servers.spawn(erase(async move {
        watched.watch_removal(removal_stop).await;
        Ok(())
    }));
    let addresses = (swarm.clone(), stop.clone());
    servers.spawn(erase(async move {
        addresses.0.keep_resuming(addresses.1.clone()).await;
        addresses.0.watch_addresses(addresses.1).await;
        Ok(())
    }));
    let for_tokens = docker::with_tokens(router.clone(), of_tokens.clone(), dashboard.tls_router());
    if let Some(listener) = api::open_dashboard(&config.api, of_tokens.swarm.clone()).await? {
        servers.spawn(erase(docker::serve(listener, for_tokens.clone(), stop.clone(), SHUTDOWN_GRACE)));
    }
    if config.api.dashboard.as_ref().is_none_or(|(address, _)| address.port() != DEVELOPER_PORT) {
        let serving = api::serve_developers(of_tokens.swarm, for_tokens, stop.clone());
        servers.spawn(erase(serving.map(Ok)));
    }
    for listener in api::open_read_only(&config.api).await? {
        servers.spawn(erase(docker::serve(listener, docker::read_only(router.clone()), stop.clone(), SHUTDOWN_GRACE)));
    }
    for listener in early.complete(&config.api).await?.into_iter().chain([for_tasks]) {
        servers.spawn(erase(docker::serve(listener, router.clone(), stop.clone(), SHUTDOWN_GRACE)));
    }
    config.api.sockets().for_each(|socket| services.containers().rebind(socket));
    servers.spawn(erase(docker::serve(for_applied, docker::as_one_host(router), stop.clone(), SHUTDOWN_GRACE)));
    tracing::info!(node.name = %config.node_name, version = env!("CARGO_PKG_VERSION"), commit, "the daemon is ready");
    systemd::notify_ready();
    wait_for_signal().await?;
    depart(&config, &swarm, &services).await;
    stop.cancel();
    swarm.stop().await;
    while let Some(ended) = servers.join_next().await {
        ended.context("a server of the API")?.context("serving the API")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Announces the daemon's end. If the machine goes down too, its volumes are handed over and its containers stop.
async fn depart(config: &Config, swarm: &NodeSwarm, services: &NodeServices) {
    if shutdown::is_machine_going_down().await {
        tracing::info!("the machine shuts down: its tasks move to other nodes, and its containers stop");
        swarm.announce(Departure::Shutdown).await;
        // Each may take the whole timeout, and the unit must allow for both.
        swarm.hand_over(config.shutdown_timeout).await;
        services.containers().stop_all(config.shutdown_timeout).await;
    } else {
        tracing::info!("the daemon stops; containers continue");
        swarm.announce(Departure::Restart).await;
    }
}

/// Serves the Kubernetes API once it is turned on.
fn serve_kubernetes(
    config: &Config,
    commit: &str,
    backend: Backend,
    swarm: Arc<NodeSwarm>,
    services: Arc<NodeServices>,
    stop: CancellationToken,
) -> impl Future<Output = std::io::Result<()>> + use<> {
    let api = kubernetes::Api::new(backend, env!("CARGO_PKG_VERSION"), commit);
    let cluster: Arc<dyn Swarm> = swarm.clone();
    let for_host = api::ClusterCertificate::new(cluster.clone(), Vec::new());
    let for_pods = api::ClusterCertificate::with_names(cluster.clone(), move || {
        cluster.control().map(|control| kubernetes::access::names_for_pods(control.state())).unwrap_or_default()
    });
    let settings = kubernetes::Settings {
        listen: config.kubernetes,
        manager_tls: Arc::new(move || swarm.user_tls()),
        host_tls: Arc::new(move || for_host.current().ok()),
        mesh: Arc::new(move || services.network.layer().mesh_address()),
        pod_tls: Arc::new(move || for_pods.current().ok()),
    };
    async move {
        api.run(settings, stop).await;
        Ok(())
    }
}

/// Takes the lock, and leaves its release to the kernel. Tasks and threads keep databases open after the function that
/// started them has returned, some until the process ends.
fn lock_until_exit(config: &Config) -> anyhow::Result<()> {
    lock(config).map(std::mem::forget)
}

/// Creates the daemon's directories and takes the lock: two daemons on one root would destroy each other's containers.
fn lock(config: &Config) -> anyhow::Result<File> {
    let state = config.root.join("state");
    for path in [&config.root, &config.run_dir, &state] {
        std::fs::create_dir_all(path).with_context(|| format!("creating {}", path.display()))?;
    }
    // Variables of tasks are in files below it, and layers have set-user-id programs. dockerd does the same.
    std::fs::set_permissions(&config.root, Permissions::from_mode(0o700))
        .with_context(|| format!("making {} private", config.root.display()))?;
    let path = config.root.join("lock");
    let file = File::create(&path).with_context(|| format!("creating {}", path.display()))?;
    let deadline = std::time::Instant::now() + LOCK_TIMEOUT;
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            // A killed daemon holds its files until its last thread has ended.
            Err(rustix::io::Errno::AGAIN) if std::time::Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(error) => {
                return Err(error).with_context(|| format!("another daemon runs on {}", config.root.display()));
            }
        }
    }
}

fn swarm_settings(config: &Config) -> Settings {
    let Config { listen, advertise, data_path, wireguard_port, .. } = *config;
    Settings { root: config.root.clone(), listen, advertise, data_path, wireguard_port }
}

/// The address for overlays, as far as it is known before the node joins a cluster.
fn data_path(config: &Config) -> IpAddr {
    let (locals, towards) = swarm::addresses::of_this_host();
    let outside = || locals.iter().map(|(_, ip)| *ip).find(|ip| !ip.is_loopback());
    config.data_path.or(config.advertise).or(towards).or_else(outside).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

fn dashboard(backend: Backend) -> Dashboard {
    let send = |url: String, message| Box::pin(async move { notify::send(&url, &message).await }) as _;
    let services = Services { send: Arc::new(send), author: docker::extract::author };
    Dashboard::new(Observer::new(backend), services)
}

fn host(commit: &str) -> Host {
    Host {
        version: env!("CARGO_PKG_VERSION").into(),
        git_commit: commit.into(),
        build_time: option_env!("SKEP_BUILD_TIME").unwrap_or("1970-01-01T00:00:00Z").into(),
        new_id: Arc::new(|| ContainerId::random(&mut rand::rng())),
    }
}

async fn wait_for_signal() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}
