//! `skep lab`: runs a whole cluster on this machine.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};

use crate::lab::{Lab, UpOptions};

/// Run a whole cluster on this machine: real daemons, each in a network namespace
#[derive(Debug, Args)]
pub struct LabCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Args)]
struct Location {
    /// Directory of the lab: sockets, state, logs
    #[arg(long, env = "SKEP_LAB", default_value = "/var/lib/skep-lab")]
    dir: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create nodes, start their daemons, form the cluster, and wait until all nodes are ready
    Up {
        #[command(flatten)]
        location: Location,
        /// Number of managers, odd
        #[arg(long, default_value_t = 3)]
        managers: u16,
        /// Number of workers
        #[arg(long, default_value_t = 0)]
        workers: u16,
        /// Registry that may be used without TLS, HOST:PORT, or a subnet of such registries; may be repeated
        #[arg(long)]
        insecure_registry: Vec<String>,
        /// Additional argument for every daemon, --daemon-arg=--label=KEY=VALUE; may be repeated
        #[arg(long)]
        daemon_arg: Vec<String>,
        /// Start the daemons only; do not form a cluster
        #[arg(long)]
        no_cluster: bool,
        /// UDP port of unencrypted networks, 1024 to 49151; 4789 by default
        #[arg(long, default_value_t = 0, hide_default_value = true, conflicts_with = "no_cluster")]
        data_path_port: u16,
        /// Give each node a file system of its own, as on separate hosts
        #[arg(long)]
        separate_files: bool,
    },
    /// Kill the daemon of a node with SIGKILL; its containers continue
    Kill {
        /// The node
        node: String,
        #[command(flatten)]
        location: Location,
    },
    /// Simulate a power failure of a node: its processes, mounts and links are gone, its files stay. `start` boots it
    PowerOff {
        /// The node
        node: String,
        #[command(flatten)]
        location: Location,
    },
    /// Start the daemon of a node, or all stopped ones, also after a reboot of this machine
    Start {
        /// The node
        node: Option<String>,
        #[command(flatten)]
        location: Location,
    },
    /// Disconnect a node from all others, or only the pair A B
    Cut {
        /// The node
        a: String,
        /// The other node of a pair
        b: Option<String>,
        #[command(flatten)]
        location: Location,
    },
    /// Reconnect what `cut` disconnected
    Heal {
        /// The node
        a: String,
        /// The other node of the pair
        b: Option<String>,
        #[command(flatten)]
        location: Location,
    },
    /// Run a command on a node: in its namespaces, with its DOCKER_HOST
    Exec {
        #[command(flatten)]
        location: Location,
        /// The node
        node: String,
        /// The command
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Show the nodes
    Status {
        #[command(flatten)]
        location: Location,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Stop everything, and remove all that belongs to the lab
    Down {
        #[command(flatten)]
        location: Location,
    },
}

pub fn run(command: LabCommand) -> anyhow::Result<ExitCode> {
    match command.action {
        Action::Up {
            location,
            managers,
            workers,
            insecure_registry,
            daemon_arg,
            no_cluster,
            data_path_port,
            separate_files,
        } => {
            let options = UpOptions {
                managers,
                workers,
                insecure_registries: insecure_registry,
                daemon_args: daemon_arg,
                form_cluster: !no_cluster,
                data_path_port,
                separate_files,
            };
            let lab = Lab::up(&location.dir, &options)?;
            lab.print_summary();
        }
        Action::Kill { node, location } => Lab::open(&location.dir)?.kill(&node)?,
        Action::PowerOff { node, location } => Lab::open(&location.dir)?.power_off(&node)?,
        Action::Start { node, location } => Lab::open(&location.dir)?.start(node.as_deref())?,
        Action::Cut { a, b, location } => Lab::open(&location.dir)?.set_cut(&a, b.as_deref(), true)?,
        Action::Heal { a, b, location } => Lab::open(&location.dir)?.set_cut(&a, b.as_deref(), false)?,
        Action::Exec { location, node, command } => return Err(Lab::open(&location.dir)?.exec(&node, &command)),
        Action::Status { location, json } => Lab::open(&location.dir)?.print_status(json)?,
        Action::Down { location } => Lab::down(&location.dir)?,
    }
    Ok(ExitCode::SUCCESS)
}
