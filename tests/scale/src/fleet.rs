//! All simulated nodes, in one process.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::runtime::Runtime;

use crate::cluster::wait;
use crate::node::{Access, FULL, SimulatedNode};

/// Nodes that join at the same time. A manager refuses more than 64.
const PARALLEL: usize = 32;
/// So many tasks must start within the limit of one step.
const STAGE: usize = 100_000;

pub struct Fleet {
    runtime: Runtime,
    /// Runs the nodes that are not light, so that only a manager can make their messages late.
    _sample: Runtime,
    nodes: Vec<SimulatedNode>,
    /// The node whose task fails next.
    next: AtomicUsize,
}

impl Fleet {
    /// Joins `count` nodes.
    ///
    /// # Errors
    /// When one of them is not accepted.
    pub fn join(access: &Access, count: u16) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let sample = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let joining = stream::iter(1..=count).map(|number| {
            let access = access.clone();
            let runtime = if number <= FULL { &sample } else { &runtime };
            async move { runtime.spawn(async move { SimulatedNode::join(number, &access).await }).await? }
        });
        let nodes = runtime.block_on(joining.buffer_unordered(PARALLEL).try_collect())?;
        Ok(Self { runtime, _sample: sample, nodes, next: AtomicUsize::new(0) })
    }

    /// Waits until every node has a session with another manager than `lost`.
    ///
    /// # Errors
    /// When that takes longer than `limit`.
    pub fn wait_for_sessions(&self, lost: SocketAddr, limit: Duration) -> anyhow::Result<()> {
        let all = async {
            for node in &self.nodes {
                node.session().wait_for(|status| status.manager.is_some_and(|manager| manager != lost)).await?;
            }
            anyhow::Ok(())
        };
        let waited = self.runtime.block_on(async { tokio::time::timeout(limit, all).await });
        waited.with_context(|| format!("not every node has a session after {limit:?}"))?
    }

    /// Waits until the nodes run so many tasks. Polling the managers' lists instead would keep them busy.
    ///
    /// # Errors
    /// When that takes too long.
    pub fn wait_for_tasks(&self, count: usize) -> anyhow::Result<()> {
        let began = Instant::now();
        for goal in (STAGE..count).step_by(STAGE).chain([count]) {
            wait("the nodes run their tasks", || {
                let running = self.running();
                ensure!(running >= goal, "{running} of {count}");
                Ok(())
            })?;
            if goal < count {
                eprintln!("{goal} of {count} tasks run, {} s after the last was created", began.elapsed().as_secs());
            }
        }
        Ok(())
    }

    pub fn running(&self) -> usize {
        let counts = stream::iter(&self.nodes).then(SimulatedNode::running);
        self.runtime.block_on(counts.fold(0, async |sum, count| sum + count))
    }

    /// Has so many tasks fail, each on another node.
    pub fn fail_tasks(&self, count: usize) {
        self.runtime.block_on(async {
            let mut failed = 0;
            let mut tries = 0;
            while failed < count && tries < self.nodes.len() {
                let next = self.next.fetch_add(1, Ordering::Relaxed) % self.nodes.len();
                failed += usize::from(self.nodes[next].fail_task().await);
                tries += 1;
            }
        });
    }

    /// Ends the last `count` nodes at once, as a power failure does. Returns their names.
    pub fn vanish(&mut self, count: usize) -> Vec<String> {
        let gone: Vec<SimulatedNode> = self.nodes.split_off(self.nodes.len().saturating_sub(count));
        let names = gone.iter().map(|node| node.name.clone()).collect();
        self.runtime.block_on(futures_util::future::join_all(gone.into_iter().map(SimulatedNode::vanish)));
        names
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.vanish(usize::MAX);
    }
}
