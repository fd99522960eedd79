//! A client that creates ConfigMaps and scales a Deployment with kubectl, through all managers.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;

use super::Random;
use crate::{Lab, run};

const PAUSE: Duration = Duration::from_millis(400);

pub struct KubectlClient {
    program: PathBuf,
    /// A kubeconfig and a cache lie here.
    dir: PathBuf,
    /// The context of each manager.
    servers: Vec<String>,
    /// The ConfigMaps whose creation was acknowledged.
    pub created: Vec<String>,
    /// The last acknowledged number of replicas, and those that had no answer.
    replicas: (u64, BTreeSet<u64>),
}

impl KubectlClient {
    /// Creates the Deployment.
    ///
    /// # Errors
    /// When the cluster refuses.
    pub fn new(lab: &Lab, program: PathBuf) -> anyhow::Result<Self> {
        let dir = lab.root("m1");
        let text = lab.skep("m1", "kubeconfig")?;
        std::fs::write(dir.join("chaos.kubeconfig"), &text)?;
        let config: serde_json::Value = serde_json::from_str(&text)?;
        let contexts = config["contexts"].as_array().into_iter().flatten();
        let servers: Vec<String> = contexts.filter_map(|context| Some(context["name"].as_str()?.to_owned())).collect();
        ensure!(servers.len() > 1, "the managers do not listen for other hosts: {servers:?}");
        let client = Self { program, dir, servers, created: Vec::new(), replicas: (1, BTreeSet::new()) };
        for server in &client.servers {
            crate::eventually("the Kubernetes API answers", || client.call(server, "get pods").map(drop));
        }
        client.call(&client.servers[0], "create deployment chaos --image skep/whoami:latest")?;
        Ok(client)
    }

    /// Works until `stop`.
    pub fn run(&mut self, seed: u64, stop: &AtomicBool) {
        let mut random = Random::new(seed ^ 0x006b_3873);
        for number in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let server = random.pick(&self.servers);
            if number % 2 == 0 {
                let replicas = random.below(4);
                match self.call(server, &format!("scale deployment chaos --replicas {replicas}")) {
                    Ok(_) => self.replicas.0 = replicas,
                    Err(_) => _ = self.replicas.1.insert(replicas),
                }
            } else if self.call(server, &format!("create configmap chaos-{number}")).is_ok() {
                self.created.push(format!("configmap/chaos-{number}"));
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// # Errors
    /// When a manager lacks an acknowledged change, or the Deployment does not have its replicas.
    pub fn check(&self) -> anyhow::Result<()> {
        for server in &self.servers {
            let found = self.call(server, "get configmaps -o name")?;
            let lost: Vec<_> = self.created.iter().filter(|name| !found.lines().any(|line| line == *name)).collect();
            ensure!(lost.is_empty(), "{server} lacks {lost:?}");
            let object: serde_json::Value = serde_json::from_str(&self.call(server, "get deployment chaos -o json")?)?;
            let [wanted, ready] = ["/spec/replicas", "/status/readyReplicas"]
                .map(|at| object.pointer(at).and_then(|n| n.as_u64()).unwrap_or(0));
            ensure!(
                wanted == self.replicas.0 || self.replicas.1.contains(&wanted),
                "{wanted} replicas after {:?}",
                self.replicas
            );
            ensure!(ready == wanted, "{ready} of {wanted} replicas are ready");
        }
        Ok(())
    }

    /// # Errors
    /// When the cluster refuses.
    pub fn remove_all(&self) -> anyhow::Result<()> {
        self.call(&self.servers[0], "delete deployments,configmaps --all --wait=false").map(drop)
    }

    fn call(&self, server: &str, arguments: &str) -> anyhow::Result<String> {
        let mut command = Command::new(&self.program);
        command
            .arg("--kubeconfig")
            .arg(self.dir.join("chaos.kubeconfig"))
            .arg("--cache-dir")
            .arg(self.dir.join("kubectl-cache"));
        run(command
            .args(["--context", server, "--request-timeout", "3s"])
            .args(arguments.split(' '))
            .env("NO_PROXY", "*"))
    }
}
