//! `skep lab`: runs a whole cluster on this machine.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use skep_proto::units::{format_duration, parse_duration};

use crate::lab::{Fault, FileSystem, Journal, Lab, UpOptions};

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
        /// A directory of the host that all nodes see despite --separate-files; may be repeated
        #[arg(long, value_name = "DIR", requires = "separate_files")]
        share: Vec<PathBuf>,
        /// Intercept the disk flushes of all nodes; `slow-disk` needs this
        #[arg(long)]
        disk_faults: bool,
        /// Give each node a disk of its own with this file system, so that `power-off` loses unflushed writes
        #[arg(long, value_name = "FILE_SYSTEM")]
        disks: Option<FileSystem>,
    },
    /// Kill the daemon of a node with SIGKILL; its containers continue
    Kill {
        /// The node
        node: String,
        #[command(flatten)]
        location: Location,
    },
    /// Simulate a power failure of a node: it loses its processes, mounts and links, and in a lab with `--disks` its
    /// unflushed writes; `start` boots it
    PowerOff {
        /// The node
        node: String,
        /// Also undo the creations, renames and removals of files that nothing has flushed; the lab must have `--disks`
        #[arg(long)]
        lose_journal: bool,
        #[command(flatten)]
        location: Location,
    },
    /// Start the daemon of a node, or all stopped daemons; this also works after a reboot of this machine
    Start {
        /// The node
        node: Option<String>,
        #[command(flatten)]
        location: Location,
    },
    /// Disconnect node A from all other nodes, or only from node B
    Cut {
        /// The node
        a: String,
        /// The other node of a pair
        b: Option<String>,
        #[command(flatten)]
        location: Location,
    },
    /// Slow down every disk flush of a node; the lab must have `--disk-faults`
    SlowDisk {
        /// The node
        node: String,
        /// Time added to each flush, such as 300ms
        #[arg(long, value_name = "DURATION", value_parser = delay)]
        by: Duration,
        #[command(flatten)]
        location: Location,
    },
    /// Delay all traffic of node A, or only its traffic with node B
    Delay {
        /// The node
        a: String,
        /// The other node of a pair
        b: Option<String>,
        /// Time added in each direction, such as 150ms
        #[arg(long, value_name = "DURATION", value_parser = delay)]
        by: Duration,
        #[command(flatten)]
        location: Location,
    },
    /// Drop packets at random from all traffic of node A, or only from its traffic with node B
    Loss {
        /// The node
        a: String,
        /// The other node of a pair
        b: Option<String>,
        /// Share of the packets in each direction, 1 to 100
        #[arg(long, value_parser = clap::value_parser!(u8).range(1..=100))]
        percent: u8,
        #[command(flatten)]
        location: Location,
    },
    /// Put a node behind NAT: its source ports are translated, and only answers come in
    Nat {
        /// The node
        node: String,
        /// Time after which an idle mapping expires
        #[arg(long, value_name = "DURATION", value_parser = mapping_timeout, default_value = "30s")]
        timeout: Duration,
        #[command(flatten)]
        location: Location,
    },
    /// Remove the faults of node A (cut, slow disk, delay, loss and NAT), or the faults between A and B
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
    /// Hold frames back; `delay` starts this
    #[command(hide = true)]
    DelayLine {
        /// The delay in milliseconds
        millis: u64,
        #[command(flatten)]
        location: Location,
    },
    /// Hold flushes back; a lab with --disk-faults starts this
    #[command(hide = true)]
    DiskSupervisor {
        /// The node
        node: String,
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
            share,
            disk_faults,
            disks,
        } => {
            let options = UpOptions {
                managers,
                workers,
                insecure_registries: insecure_registry,
                daemon_args: daemon_arg,
                form_cluster: !no_cluster,
                data_path_port,
                separate_files,
                shared: share,
                disk_faults,
                disks,
            };
            let lab = Lab::up(&location.dir, &options)?;
            lab.print_summary();
        }
        Action::Kill { node, location } => Lab::open(&location.dir)?.kill(&node)?,
        Action::PowerOff { node, lose_journal, location } => {
            let journal = if lose_journal { Journal::Lost } else { Journal::Committed };
            Lab::open(&location.dir)?.power_off(&node, journal)?;
        }
        Action::Start { node, location } => Lab::open(&location.dir)?.start(node.as_deref())?,
        Action::Cut { a, b, location } => Lab::open(&location.dir)?.cut(&a, b.as_deref())?,
        Action::SlowDisk { node, by, location } => {
            Lab::open(&location.dir)?.inject(&node, None, Fault::SlowDisk(by))?
        }
        Action::Delay { a, b, by, location } => Lab::open(&location.dir)?.inject(&a, b.as_deref(), Fault::Delay(by))?,
        Action::Loss { a, b, percent, location } => {
            Lab::open(&location.dir)?.inject(&a, b.as_deref(), Fault::Loss(percent))?;
        }
        Action::Nat { node, timeout, location } => {
            Lab::open(&location.dir)?.inject(&node, None, Fault::Nat(timeout))?
        }
        Action::Heal { a, b, location } => Lab::open(&location.dir)?.heal(&a, b.as_deref())?,
        Action::Exec { location, node, command } => return Err(Lab::open(&location.dir)?.exec(&node, &command)),
        Action::Status { location, json } => Lab::open(&location.dir)?.print_status(json)?,
        Action::Down { location } => Lab::down(&location.dir)?,
        Action::DelayLine { millis, location } => Lab::open(&location.dir)?.run_delay_line(millis)?,
        Action::DiskSupervisor { node, location } => Lab::open(&location.dir)?.supervise_disk(&node)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn delay(text: &str) -> Result<Duration, String> {
    duration_within(text, Duration::from_millis(1), Duration::from_secs(60))
}

fn mapping_timeout(text: &str) -> Result<Duration, String> {
    duration_within(text, Duration::from_secs(1), Duration::from_secs(3600))
}

fn duration_within(text: &str, least: Duration, most: Duration) -> Result<Duration, String> {
    parse_duration(text)
        .filter(|duration| (least..=most).contains(duration))
        .ok_or_else(|| format!("expected a duration from {} to {}", format_duration(least), format_duration(most)))
}
