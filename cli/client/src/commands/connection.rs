//! The connection of client commands to a daemon: the flags, variables and contexts of the docker CLI.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{bail, ensure};
use clap::Args;
use skep_identity::files::{CertificateFiles, ClientFiles, client_config};

use crate::client::{Client, Endpoint};

pub(super) mod context;
pub(super) mod invitation;

use context::DockerContext;

const HEADING: &str = "Connection";
const DEFAULT_SOCKET: &str = "/run/skep/docker.sock";
/// Exists also while a server's daemon does not run.
const DEFAULT_ROOT: &str = "/var/lib/skep";

/// Flags that choose the daemon.
#[derive(Debug, Clone, Default, Args)]
pub struct Connection {
    /// Daemon to connect to, unix:///PATH, tcp://HOST:PORT or ssh://USER@HOST [default: DOCKER_HOST, else unix:///run/skep/docker.sock]
    #[arg(short = 'H', long = "host", global = true, help_heading = HEADING)]
    host: Option<String>,
    /// Context of the docker CLI that names the daemon [default: DOCKER_CONTEXT]
    #[arg(long, global = true, help_heading = HEADING, hide_short_help = true, conflicts_with = "host")]
    context: Option<String>,
    /// Use TLS and verify the daemon [default: DOCKER_TLS_VERIFY]
    #[arg(long, global = true, help_heading = HEADING, hide_short_help = true, num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    tlsverify: Option<bool>,
    /// Use TLS without verifying the daemon; implied by --tlsverify
    #[arg(long, global = true, help_heading = HEADING, hide_short_help = true, num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    tls: Option<bool>,
    /// Trust only daemon certificates signed by these CAs [default: ca.pem in DOCKER_CERT_PATH, else in ~/.docker]
    #[arg(long, global = true, help_heading = HEADING, hide_short_help = true)]
    tlscacert: Option<PathBuf>,
    /// Certificate of this client [default: cert.pem in DOCKER_CERT_PATH, else in ~/.docker]
    #[arg(long, global = true, help_heading = HEADING, hide_short_help = true)]
    tlscert: Option<PathBuf>,
    /// Key of this client [default: key.pem in DOCKER_CERT_PATH, else in ~/.docker]
    #[arg(long, global = true, help_heading = HEADING, hide_short_help = true)]
    tlskey: Option<PathBuf>,
}

/// A variable of the environment; `None` when it is empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn docker_directory() -> PathBuf {
    let home = || PathBuf::from(variable("HOME").unwrap_or_else(|| "/root".into())).join(".docker");
    variable("DOCKER_CONFIG").map_or_else(home, PathBuf::from)
}

impl Connection {
    /// A client for the chosen daemon. As with the docker CLI, a flag comes before `DOCKER_HOST`, and that before
    /// `DOCKER_CONTEXT`. A developer's `SKEP_CONNECTION` comes before both variables.
    /// The choice of `docker context use` counts only on a machine that has no daemon.
    ///
    /// # Errors
    /// When the address, the context or a certificate cannot be used.
    pub fn client(&self) -> anyhow::Result<Client> {
        if self.host.is_none()
            && self.context.is_none()
            && let Some(text) = variable(invitation::VARIABLE)
        {
            return invitation::Invitation::client(&text);
        }
        // Not with `env` on the flags: usage lines would then show them as if they had been given.
        let host = self.host.clone().or_else(|| if self.context.is_none() { variable("DOCKER_HOST") } else { None });
        let context = self.context.clone().or_else(|| if host.is_none() { variable("DOCKER_CONTEXT") } else { None });
        let is_client = host.is_none() && !Path::new(DEFAULT_SOCKET).exists() && !Path::new(DEFAULT_ROOT).exists();
        let context = context.or_else(|| is_client.then(|| context::current(&docker_directory())).flatten());
        // The docker CLI's name for the daemon without a context.
        let (host, others, tls) = match context.filter(|name| name != "default") {
            Some(name) => {
                let DockerContext { host, others, tls } = context::read(&docker_directory(), &name)?;
                (Some(host), others, tls)
            }
            None => (host, Vec::new(), self.tls()?),
        };
        let host = host.unwrap_or_default();
        if host.is_empty() {
            return Ok(Client::new(DEFAULT_SOCKET));
        }
        let uses_tcp = others.iter().chain([&host]).any(|host| host.starts_with("tcp://"));
        let (token, tls) = if uses_tcp { (variable("SKEP_TOKEN"), tls) } else { (None, None) };
        let verifies = tls.as_ref().is_some_and(|files| files.ca.is_some());
        ensure!(verifies || token.is_none(), "SKEP_TOKEN is sent only with --tlsverify or DOCKER_TLS_VERIFY=1");
        let tls = tls.map(|files| client_config(&files)).transpose()?.map(Arc::new);
        let endpoint = |host: &String| match host.split_once("://") {
            Some(("unix", path)) => Ok(Endpoint::Unix(path.into())),
            Some(("tcp", _)) => Endpoint::tcp(host, tls.clone()),
            Some(("ssh", _)) => Endpoint::ssh(host, "skep"),
            _ => bail!("{host} is not a daemon's address: write unix:///PATH, tcp://HOST:PORT or ssh://USER@HOST"),
        };
        let client = Client::of_any(endpoint(&host)?, others.iter().map(endpoint).collect::<Result<_, _>>()?);
        token.iter().try_fold(client, |client, token| client.with_token(token))
    }

    /// The files for TLS; `None` when it was not asked for.
    fn tls(&self) -> anyhow::Result<Option<ClientFiles>> {
        let verifies = self.tlsverify.unwrap_or_else(|| variable("DOCKER_TLS_VERIFY").is_some());
        if !verifies && !self.tls.or(self.tlsverify).unwrap_or_else(|| variable("DOCKER_TLS").is_some()) {
            return Ok(None);
        }
        let directory = variable("DOCKER_CERT_PATH").map_or_else(docker_directory, PathBuf::from);
        self.files(&directory, verifies).map(Some)
    }

    /// The client's own certificate is left out where the default files do not exist.
    fn files(&self, directory: &Path, verifies: bool) -> anyhow::Result<ClientFiles> {
        let pick = |given: &Option<PathBuf>, name: &str| given.clone().unwrap_or_else(|| directory.join(name));
        let cert = pick(&self.tlscert, "cert.pem");
        let key = pick(&self.tlskey, "key.pem");
        let has_own = self.tlscert.is_some() || self.tlskey.is_some() || (cert.exists() && key.exists());
        let ca = verifies.then(|| pick(&self.tlscacert, "ca.pem"));
        if let Some(ca) = &ca {
            ensure!(
                ca.exists(),
                "{} does not exist: it is needed to verify the daemon (--tlscacert); on a manager, `skep swarm ca` prints it",
                ca.display()
            );
        }
        Ok(ClientFiles { ca, own: has_own.then_some(CertificateFiles { cert, key }) })
    }
}

/// Runs a client command to completion.
pub fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(future);
    // Do not wait for a pending read of standard input.
    runtime.shutdown_background();
    result
}
