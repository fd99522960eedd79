//! The time of a step, and the processor time that managers and nodes used for it.

use std::time::Instant;

use skep_tests::process;

use crate::cluster::Cluster;
use crate::seconds;

pub struct Stopwatch {
    began: Instant,
    /// The daemons of the managers, with their processor time at the beginning.
    managers: Vec<(u64, f64)>,
    /// That of this process, which has the nodes and the clients.
    own: f64,
}

impl Stopwatch {
    pub fn start(cluster: &mut Cluster) -> Self {
        let pids = cluster.managers().into_iter().map(|name| cluster.lab.pid(&name));
        let managers = pids.map(|pid| (pid, process::cpu(pid))).collect();
        Self { managers, own: process::cpu(std::process::id().into()), began: Instant::now() }
    }

    pub fn began(&self) -> Instant {
        self.began
    }

    pub fn read(&self) -> String {
        let time = seconds(self.began.elapsed());
        let managers: f64 = self.managers.iter().map(|(pid, before)| (process::cpu(*pid) - before).max(0.0)).sum();
        let nodes = process::cpu(std::process::id().into()) - self.own;
        format!("{time} (CPU: managers {managers:.1} s, nodes {nodes:.1} s)")
    }
}
