//! `skep build` and `skep builder`.

mod context;
mod follow;
mod prune;
mod stamp;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use http::{Method, Response};
use hyper::body::Incoming;
use serde_json::{Map, Value, json};
use skep_docker_json::types::image::{KEEP_CONTEXT_HEADER, KEPT_CONTEXT_HEADER, STACK_HEADER};

use super::pairs;
use super::service::values::{bytes, ulimit};
use crate::client::{ApiError, Body, Client, credentials, encode, whole};

pub use context::{ignored, patterns_of};
pub use follow::Outcome;
pub use prune::{BuilderCommand, run_builder};

/// Build an image from a Dockerfile
#[derive(Debug, Default, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct BuildFlags {
    /// Add a line to /etc/hosts of the steps, NAME:IP; may be repeated
    #[arg(long)]
    pub add_host: Vec<String>,
    /// Value of an ARG, NAME=VALUE, or NAME to copy the client's variable; may be repeated
    #[arg(long)]
    pub build_arg: Vec<String>,
    /// Image to use as a cache source; may be repeated
    #[arg(long)]
    pub cache_from: Vec<String>,
    /// Parent cgroup of the steps
    #[arg(long)]
    pub cgroup_parent: Option<String>,
    /// Period of the CPU quota, in microseconds
    #[arg(long)]
    pub cpu_period: Option<u64>,
    /// Microseconds of CPU time in each period
    #[arg(long)]
    pub cpu_quota: Option<i64>,
    /// Relative weight of the steps' CPU time
    #[arg(short, long)]
    pub cpu_shares: Option<u64>,
    /// CPUs that the steps may use, like 0-2,4
    #[arg(long)]
    pub cpuset_cpus: Option<String>,
    /// Memory nodes that the steps may use
    #[arg(long)]
    pub cpuset_mems: Option<String>,
    /// The Dockerfile, or - for standard input [default: PATH/Dockerfile]
    #[arg(short, long)]
    pub file: Option<String>,
    /// Write the image's id to this file
    #[arg(long)]
    pub iidfile: Option<PathBuf>,
    /// Label of the image, KEY=VALUE; may be repeated
    #[arg(long)]
    pub label: Vec<String>,
    /// Memory limit of the steps
    #[arg(short, long)]
    pub memory: Option<String>,
    /// Limit of memory and swap together, -1 for none
    #[arg(long, allow_hyphen_values = true)]
    pub memory_swap: Option<String>,
    /// Network of the steps: default, none, host or the name of one
    #[arg(long)]
    pub network: Option<String>,
    /// Run all steps, without using the build cache
    #[arg(long)]
    pub no_cache: bool,
    /// Build on another node, chosen by name, id or a label like disk=ssd; you must be connected to a manager
    #[arg(long, value_name = "NODE|KEY=VALUE")]
    pub on: Option<String>,
    /// Platform, like linux/amd64
    #[arg(long, env = "DOCKER_DEFAULT_PLATFORM")]
    pub platform: Option<String>,
    /// Look for newer base images
    #[arg(long)]
    pub pull: bool,
    /// Print only the image's id
    #[arg(short, long)]
    pub quiet: bool,
    /// Accepted for Docker's sake: containers of steps are always removed
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", hide = true)]
    pub rm: Option<String>,
    /// Likewise
    #[arg(long, hide = true)]
    pub force_rm: bool,
    /// Size of /dev/shm in the steps
    #[arg(long)]
    pub shm_size: Option<String>,
    /// Name of the image, NAME[:TAG]; may be repeated
    #[arg(short, long)]
    pub tag: Vec<String>,
    /// The stage to build
    #[arg(long)]
    pub target: Option<String>,
    /// Limit of the steps' processes, like nofile=1024:2048; may be repeated
    #[arg(long)]
    pub ulimit: Vec<String>,
    /// The folder with the files; or a URL; or - for an archive or a Dockerfile from standard input
    pub path: String,
    /// Text of the Dockerfile, in place of a file
    #[arg(skip)]
    pub inline: Option<String>,
    /// The stack whose stored logins the build gets
    #[arg(skip)]
    pub stack: Option<String>,
    /// Images that take the place of those which the Dockerfile names
    #[arg(skip)]
    pub contexts: std::collections::BTreeMap<String, String>,
    /// Files that are left out of the context, by their absolute paths
    #[arg(skip)]
    pub left_out: Vec<PathBuf>,
}

pub async fn run(flags: BuildFlags, client: &Client) -> anyhow::Result<ExitCode> {
    Ok(build(flags, client, &mut std::io::stdout()).await?.code)
}

/// Builds, and writes the output to `out`.
///
/// # Errors
/// When the context cannot be read, or the daemon refuses the build.
pub async fn build(flags: BuildFlags, client: &Client, out: &mut (dyn Write + Send)) -> anyhow::Result<Outcome> {
    let prepared = context::prepare(&flags.path, flags.file.as_deref(), flags.inline.as_deref(), &flags.left_out)?;
    let context::Prepared { dockerfile, remote, body, key } = prepared;
    let mut query = query(&flags)?;
    query.push(("dockerfile", dockerfile));
    query.push(("remote", remote));
    let query: Vec<String> = query
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| format!("{key}={}", encode(&value)))
        .collect();
    let config = credentials::header_for_all()?;
    let headers =
        [("X-Registry-Config", &config[..]), ("Content-Type", "application/x-tar"), ("Transfer-Encoding", "chunked")];
    let headers: Vec<_> =
        headers.into_iter().chain(flags.stack.as_deref().map(|stack| (STACK_HEADER, stack))).collect();
    let path = format!("/build?{}", query.join("&"));
    let answer = match key {
        Some(key) if !flags.no_cache => send_unless_kept(client, &path, &headers, &key, body).await?,
        Some(_) | None => client.open(Method::POST, &path, &headers, body).await?,
    };
    follow::follow(answer, flags.iidfile.as_deref(), out).await
}

/// Sends the files only if the daemon has not kept them. One that keeps none complains of a missing Dockerfile.
async fn send_unless_kept(
    client: &Client,
    path: &str,
    headers: &[(&str, &str)],
    key: &str,
    files: Body,
) -> anyhow::Result<Response<Incoming>> {
    let asking = [headers, &[(KEPT_CONTEXT_HEADER, key)]].concat();
    match client.open(Method::POST, path, &asking, whole("")).await {
        Err(error) if error.is::<ApiError>() => {
            client.open(Method::POST, path, &[headers, &[(KEEP_CONTEXT_HEADER, key)]].concat(), files).await
        }
        answer => answer,
    }
}

fn query(flags: &BuildFlags) -> anyhow::Result<Vec<(&'static str, String)>> {
    let flag = |set: bool| if set { "1".to_owned() } else { String::new() };
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let size = |name: &str, value: &Option<String>| -> anyhow::Result<String> {
        Ok(bytes(name, value.as_ref())?.map(|bytes| bytes.to_string()).unwrap_or_default())
    };
    let number = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
    let swap = match flags.memory_swap.as_deref() {
        Some("-1") => "-1".to_owned(),
        _ => size("--memory-swap", &flags.memory_swap)?,
    };
    let mut query = vec![
        // BuildKit's rules. Without a session the answer has the lines of the classic builder.
        ("version", "2".to_owned()),
        ("node", text(&flags.on)),
        ("target", text(&flags.target)),
        ("platform", text(&flags.platform)),
        ("q", flag(flags.quiet)),
        ("nocache", flag(flags.no_cache)),
        ("pull", flag(flags.pull)),
        ("buildargs", arguments(&flags.build_arg).to_string()),
        ("labels", json!(pairs(&flags.label)).to_string()),
        ("networkmode", text(&flags.network)),
        ("shmsize", size("--shm-size", &flags.shm_size)?),
        ("memory", size("--memory", &flags.memory)?),
        ("memswap", swap),
        ("cpushares", number(flags.cpu_shares)),
        ("cpuperiod", number(flags.cpu_period)),
        ("cpuquota", flags.cpu_quota.map(|quota| quota.to_string()).unwrap_or_default()),
        ("cpusetcpus", text(&flags.cpuset_cpus)),
        ("cpusetmems", text(&flags.cpuset_mems)),
        ("cgroupparent", text(&flags.cgroup_parent)),
    ];
    if !flags.cache_from.is_empty() {
        query.push(("cachefrom", json!(flags.cache_from).to_string()));
    }
    if !flags.contexts.is_empty() {
        query.push(("contexts", json!(flags.contexts).to_string()));
    }
    if !flags.ulimit.is_empty() {
        let limits = flags.ulimit.iter().map(|text| ulimit(text)).collect::<anyhow::Result<Vec<_>>>()?;
        query.push(("ulimits", json!(limits).to_string()));
    }
    query.extend(flags.tag.iter().map(|tag| ("t", tag.clone())));
    query.extend(flags.add_host.iter().map(|host| ("extrahosts", host.clone())));
    Ok(query)
}

/// `NAME` alone has the client's value; `null` if it has none.
fn arguments(given: &[String]) -> Value {
    let argument = |text: &String| match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), json!(value)),
        None => (text.clone(), json!(std::env::var(text).ok())),
    };
    Value::Object(given.iter().map(argument).collect::<Map<String, Value>>())
}
