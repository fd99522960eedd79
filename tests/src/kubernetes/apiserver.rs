//! Kubernetes' own API server with etcd, on loopback. It has no nodes.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{JSON, Server};
use crate::eventually;

const TOKEN: &str = "of-the-administrator";

/// Its processes are stopped when this value is dropped. Its ports are the usual ones, so the caller needs a network
/// namespace of its own (`tests/scripts/isolate`).
pub struct Apiserver {
    pub server: Server,
    processes: Vec<Child>,
    programs: PathBuf,
    dir: TempDir,
}

impl Apiserver {
    /// Starts the programs that `find_kube_apiserver` has named, with their files below `parent`.
    ///
    /// # Errors
    /// When they cannot be started.
    pub fn start(parent: &Path) -> anyhow::Result<Self> {
        let named = |variable: &str| std::env::var_os(variable).map(PathBuf::from).context(format!("no ${variable}"));
        let dir = tempfile::tempdir_in(parent)?;
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let access = json!({"current-context": "it", "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
            "clusters": [{"name": "it", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "own.pem"}}],
            "users": [{"name": "it", "user": {"token": TOKEN}}]});
        for (name, text) in [
            ("own.pem", own.cert.pem()),
            ("own.key", own.signing_key.serialize_pem()),
            ("tokens.csv", format!("{TOKEN},admin,admin,system:masters")),
            ("kubeconfig", access.to_string()),
        ] {
            std::fs::write(dir.path().join(name), text)?;
        }
        let server = Server::new(([127, 0, 0, 1], 6443).into(), own.cert.pem().as_bytes(), TOKEN)?;
        let mut this = Self { server, processes: Vec::new(), programs: named("KUBE_SERVERS")?, dir };
        this.spawn(&named("ETCD")?, "--data-dir etcd")?;
        this.spawn(
            &this.programs.join("kube-apiserver"),
            "--etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 192.0.2.1 \
             --endpoint-reconciler-type none --service-cluster-ip-range 10.96.0.0/16 --authorization-mode RBAC \
             --tls-cert-file own.pem --tls-private-key-file own.key --token-auth-file tokens.csv \
             --service-account-issuer skep --service-account-key-file own.pem --service-account-signing-key-file own.key",
        )?;
        eventually("kube-apiserver is ready", || {
            let answer = this.server.connect().with_context(|| this.log("kube-apiserver"))?.ask(
                "GET",
                "/readyz",
                JSON,
                &Value::Null,
            )?;
            ensure!(answer.status == 200, "{}", answer.message());
            Ok(())
        });
        Ok(this)
    }

    /// Starts the controllers that delete objects. They take half a minute to notice kinds that are defined later.
    ///
    /// # Errors
    /// When the controller manager cannot be started.
    pub fn collect_garbage(&mut self) -> anyhow::Result<()> {
        self.control("garbage-collector-controller,namespace-controller")
    }

    /// Starts the controllers of a comma-separated list.
    ///
    /// # Errors
    /// When the controller manager cannot be started.
    pub fn control(&mut self, controllers: &str) -> anyhow::Result<()> {
        let options =
            "--kubeconfig kubeconfig --leader-elect=false --secure-port 0 --kube-api-qps 500 --kube-api-burst 500";
        self.spawn(&self.programs.join("kube-controller-manager"), &format!("{options} --controllers {controllers}"))
    }

    /// Starts kube-scheduler, without a limit on its requests that it could reach.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn schedule(&mut self) -> anyhow::Result<()> {
        let options = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0";
        self.spawn(
            &self.programs.join("kube-scheduler"),
            &format!("{options} --kube-api-qps 100000 --kube-api-burst 100000"),
        )
    }

    pub fn pids(&self) -> Vec<u64> {
        self.processes.iter().map(|process| process.id().into()).collect()
    }

    fn spawn(&mut self, program: &Path, arguments: &str) -> anyhow::Result<()> {
        let name = program.file_name().context("a program has a name")?;
        let log = File::create(self.dir.path().join(name).with_extension("log"))?;
        let mut command = Command::new(program);
        command.args(arguments.split_whitespace()).current_dir(&self.dir).env_clear();
        self.processes.push(command.stderr(log.try_clone()?).stdout(log).spawn()?);
        Ok(())
    }

    fn log(&self, program: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(format!("{program}.log"))).unwrap_or_default()
    }
}

impl Drop for Apiserver {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have ended already.
            _ = process.kill();
            _ = process.wait();
        }
    }
}
