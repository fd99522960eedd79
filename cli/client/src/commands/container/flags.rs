//! Flags of `create` and `run`, turned into the Engine API's `ContainerCreateRequest`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::{ArgAction, Args};
use skep_docker_json::types::Empty;
use skep_docker_json::types::container::{ContainerCreate, EndpointConfig, NetworkingConfig, Words};
use skep_docker_json::types::host_config::{HostConfig, LogConfig, RestartPolicy};

use super::isolation::IsolationFlags;
use super::ports;
use super::resources::{DeviceFlags, ResourceFlags};
use crate::commands::service::health::HealthFlags;
use crate::commands::service::mount;
use crate::commands::service::values::ulimit;
use crate::commands::{pairs, set, text_lines};

/// Flags that both commands share.
#[derive(Debug, Default, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct ContainerFlags {
    /// Add a line to /etc/hosts, NAME:IP; may be repeated
    #[arg(long)]
    add_host: Vec<String>,
    /// Attach to stdin, stdout or stderr; may be repeated
    #[arg(short, long)]
    attach: Vec<String>,
    /// Add a capability; may be repeated
    #[arg(long)]
    cap_add: Vec<String>,
    /// Drop a capability; may be repeated
    #[arg(long)]
    cap_drop: Vec<String>,
    /// Write the container's id to this file
    #[arg(long)]
    pub cidfile: Option<PathBuf>,
    /// Name server; may be repeated
    #[arg(long)]
    dns: Vec<String>,
    /// Option of the resolver; may be repeated
    #[arg(long, visible_alias = "dns-opt")]
    dns_option: Vec<String>,
    /// Search domain; may be repeated
    #[arg(long)]
    dns_search: Vec<String>,
    /// NIS domain name
    #[arg(long)]
    domainname: Option<String>,
    /// Replace the image's entry point
    #[arg(long)]
    entrypoint: Option<String>,
    /// Environment variable, NAME=VALUE, or NAME to copy the client's; may be repeated
    #[arg(short, long)]
    env: Vec<String>,
    /// File of environment variables, one per line; may be repeated
    #[arg(long)]
    env_file: Vec<PathBuf>,
    /// Expose a port or a range; may be repeated
    #[arg(long)]
    expose: Vec<String>,
    /// Additional group of the user; may be repeated
    #[arg(long)]
    group_add: Vec<String>,
    /// Host name
    #[arg(short = 'h', long)]
    hostname: Option<String>,
    /// Run an init that reaps processes
    #[arg(long)]
    init: bool,
    /// Keep standard input open
    #[arg(short, long)]
    pub interactive: bool,
    /// IPv4 address on the first network
    #[arg(long)]
    ip: Option<String>,
    /// IPv6 address on the first network
    #[arg(long)]
    ip6: Option<String>,
    /// Label, KEY=VALUE; may be repeated
    #[arg(short, long)]
    label: Vec<String>,
    /// File of labels, one per line; may be repeated
    #[arg(long)]
    label_file: Vec<PathBuf>,
    /// Link to another container, NAME[:ALIAS]; may be repeated
    #[arg(long)]
    link: Vec<String>,
    /// Log driver
    #[arg(long)]
    log_driver: Option<String>,
    /// Option of the log driver, KEY=VALUE; may be repeated
    #[arg(long)]
    log_opt: Vec<String>,
    /// Ethernet address on the first network
    #[arg(long)]
    mac_address: Option<String>,
    /// Mount, type=bind|volume|tmpfs,source=…,target=…; may be repeated
    #[arg(long)]
    mount: Vec<String>,
    /// Name of the container
    #[arg(long)]
    pub name: Option<String>,
    /// Network to connect to, or host, none or container:NAME; may be repeated
    #[arg(long, visible_alias = "net")]
    network: Vec<String>,
    /// Additional name on the first network; may be repeated
    #[arg(long, visible_alias = "net-alias")]
    network_alias: Vec<String>,
    /// Platform, like linux/amd64
    #[arg(long, env = "DOCKER_DEFAULT_PLATFORM")]
    pub platform: Option<String>,
    /// Grant all capabilities and devices
    #[arg(long)]
    privileged: bool,
    /// Port to publish, [[IP:]HOST:]CONTAINER[/PROTOCOL]; may be repeated
    #[arg(short, long)]
    publish: Vec<String>,
    /// Publish all exposed ports
    #[arg(short = 'P', long)]
    publish_all: bool,
    /// When to pull the image: always, missing, never
    #[arg(long, default_value = "missing")]
    pub pull: String,
    /// Do not show the progress of a pull
    #[arg(short, long)]
    pub quiet: bool,
    /// Mount the root file system read-only
    #[arg(long)]
    read_only: bool,
    /// Restart policy: no, on-failure[:N], always, unless-stopped
    #[arg(long, default_value = "no")]
    restart: String,
    /// Remove the container when it exits
    #[arg(long)]
    pub rm: bool,
    /// Signal that stops the container
    #[arg(long)]
    stop_signal: Option<String>,
    /// Seconds until a stopping container is killed
    #[arg(long)]
    stop_timeout: Option<i64>,
    /// Kernel parameter, KEY=VALUE; may be repeated
    #[arg(long)]
    sysctl: Vec<String>,
    /// Mount a tmpfs, PATH[:OPTIONS]; may be repeated
    #[arg(long)]
    tmpfs: Vec<String>,
    /// Allocate a terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Resource limit, NAME=SOFT[:HARD]; may be repeated
    #[arg(long)]
    ulimit: Vec<String>,
    /// User, by name or id, with an optional :GROUP
    #[arg(short, long)]
    user: Option<String>,
    /// Mount a volume or directory, [SOURCE:]TARGET[:OPTIONS]; may be repeated
    #[arg(short, long)]
    volume: Vec<String>,
    /// Mount the volumes of another container, CONTAINER[:ro]; may be repeated
    #[arg(long)]
    volumes_from: Vec<String>,
    /// Working directory
    #[arg(short, long)]
    workdir: Option<String>,
    #[command(flatten)]
    health: HealthFlags,
    #[command(flatten)]
    resources: ResourceFlags,
    #[command(flatten)]
    devices: DeviceFlags,
    #[command(flatten)]
    isolation: IsolationFlags,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    /// The image, and a command that replaces the image's
    #[arg(required = true, trailing_var_arg = true, value_names = ["IMAGE", "COMMAND"])]
    image_and_command: Vec<String>,
}

/// Streams to attach to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attach {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

impl ContainerFlags {
    pub fn image(&self) -> &str {
        self.image_and_command.first().map_or("", String::as_str)
    }

    /// The default depends on whether the client stays connected.
    ///
    /// # Errors
    /// When a stream is unknown.
    pub fn attach(&self, detached: bool) -> anyhow::Result<Attach> {
        if self.attach.is_empty() {
            return Ok(Attach { stdin: self.interactive && !detached, stdout: !detached, stderr: !detached });
        }
        ensure!(!detached, "conflicting options: cannot specify both --attach and --detach");
        let mut attach = Attach { stdin: false, stdout: false, stderr: false };
        for stream in &self.attach {
            match stream.to_ascii_lowercase().as_str() {
                "stdin" => attach.stdin = true,
                "stdout" => attach.stdout = true,
                "stderr" => attach.stderr = true,
                _ => bail!(
                    "invalid argument {stream:?} for \"-a, --attach\" flag: valid streams are STDIN, STDOUT and STDERR"
                ),
            }
        }
        Ok(attach)
    }

    /// The body of the request.
    ///
    /// # Errors
    /// When a value is invalid.
    pub fn request(&self, detached: bool) -> anyhow::Result<ContainerCreate> {
        let attach = self.attach(detached)?;
        let mut body = ContainerCreate {
            image: self.image().to_owned(),
            hostname: self.hostname.clone().unwrap_or_default(),
            domainname: self.domainname.clone().unwrap_or_default(),
            user: self.user.clone().unwrap_or_default(),
            working_dir: self.workdir.clone().unwrap_or_default(),
            attach_stdin: attach.stdin,
            attach_stdout: attach.stdout,
            attach_stderr: attach.stderr,
            tty: self.tty,
            open_stdin: self.interactive,
            stdin_once: self.interactive && attach.stdin,
            env: self.environment()?,
            labels: pairs(&[text_lines(&self.label_file)?, self.label.clone()].concat()),
            stop_signal: self.stop_signal.clone().unwrap_or_default(),
            stop_timeout: self.stop_timeout,
            cmd: Words(self.image_and_command.iter().skip(1).cloned().collect()),
            entrypoint: self.entrypoint.clone().map(|program| Words(vec![program])),
            host_config: self.host()?,
            networking_config: self.networks()?,
            ..ContainerCreate::default()
        };
        for port in &self.expose {
            body.exposed_ports.extend(ports::exposed(port)?.into_iter().map(|name| (name, Empty {})));
        }
        self.health.apply(&mut body.healthcheck)?;
        self.volumes(&mut body)?;
        Ok(body)
    }

    fn environment(&self) -> anyhow::Result<Vec<String>> {
        let lines = [text_lines(&self.env_file)?, self.env.clone()].concat();
        // A name alone copies the client's variable, if it is set.
        let value = |line: String| match line.contains('=') {
            true => Some(line),
            false => std::env::var(&line).ok().map(|value| format!("{line}={value}")),
        };
        Ok(lines.into_iter().filter_map(value).collect())
    }

    fn host(&self) -> anyhow::Result<HostConfig> {
        let tmpfs = self.tmpfs.iter().map(|text| text.split_once(':').unwrap_or((text, "")));
        let mut host = HostConfig {
            auto_remove: self.rm,
            cap_add: Some(self.cap_add.clone()),
            cap_drop: Some(self.cap_drop.clone()),
            container_id_file: self.cidfile.as_ref().map(|file| file.display().to_string()).unwrap_or_default(),
            dns: Some(self.dns.clone()),
            dns_options: Some(self.dns_option.clone()),
            dns_search: Some(self.dns_search.clone()),
            extra_hosts: Some(self.add_host.clone()),
            group_add: Some(self.group_add.clone()),
            init: self.init.then_some(true),
            links: Some(self.link.clone()),
            log_config: LogConfig { kind: self.log_driver.clone().unwrap_or_default(), config: pairs(&self.log_opt) },
            mounts: self.mount.iter().map(|text| mount::parse(text)).collect::<anyhow::Result<_>>()?,
            network_mode: self.first_network().to_owned(),
            privileged: self.privileged,
            publish_all_ports: self.publish_all,
            readonly_rootfs: self.read_only,
            restart_policy: restart_policy(&self.restart)?,
            sysctls: pairs(&self.sysctl),
            tmpfs: tmpfs.map(|(path, options)| (path.to_owned(), options.to_owned())).collect(),
            ulimits: Some(self.ulimit.iter().map(|text| ulimit(text)).collect::<anyhow::Result<_>>()?),
            volumes_from: Some(self.volumes_from.clone()),
            ..HostConfig::default()
        };
        for port in &self.publish {
            ports::publish(&mut host.port_bindings, port)?;
        }
        self.resources.apply(&mut host)?;
        self.devices.apply(&mut host)?;
        self.isolation.apply(&mut host)?;
        Ok(host)
    }

    /// `-v SOURCE:TARGET` mounts a directory or volume, `-v TARGET` an anonymous volume.
    fn volumes(&self, body: &mut ContainerCreate) -> anyhow::Result<()> {
        let binds = body.host_config.binds.get_or_insert_default();
        for volume in &self.volume {
            match volume.split_once(':') {
                None => body.volumes.extend([(volume.clone(), Empty {})]),
                Some((source, rest)) if source.starts_with('.') => {
                    let path = std::path::absolute(source).with_context(|| format!("the directory of {volume}"))?;
                    binds.push(format!("{}:{rest}", path.components().collect::<PathBuf>().display()));
                }
                Some(_) => binds.push(volume.clone()),
            }
        }
        Ok(())
    }

    fn first_network(&self) -> &str {
        self.network.first().map_or("default", |text| network_name(text))
    }

    fn networks(&self) -> anyhow::Result<NetworkingConfig> {
        let mut endpoints = BTreeMap::new();
        for network in &self.network {
            endpoints.insert(network_name(network).to_owned(), network_options(network)?);
        }
        if !self.network_alias.is_empty() || self.ip.is_some() || self.ip6.is_some() || self.mac_address.is_some() {
            let endpoint = endpoints.entry(self.first_network().to_owned()).or_default();
            endpoint.aliases.extend_from_slice(&self.network_alias);
            set(&mut endpoint.mac_address, self.mac_address.as_deref());
            set(&mut endpoint.ipam_config.ipv4_address, self.ip.as_deref());
            set(&mut endpoint.ipam_config.ipv6_address, self.ip6.as_deref());
        }
        // These are modes, not networks.
        endpoints.retain(|name, _| !["host", "none"].contains(&name.as_str()) && !name.starts_with("container:"));
        Ok(NetworkingConfig { endpoints_config: endpoints })
    }
}

/// Parses `NAME[:RETRIES]`.
pub fn restart_policy(text: &str) -> anyhow::Result<RestartPolicy> {
    let (name, retries) = text.split_once(':').unwrap_or((text, "0"));
    let retries: u32 = retries.parse().with_context(|| format!("invalid restart policy format: {text:?}"))?;
    Ok(RestartPolicy { name: name.to_owned(), maximum_retry_count: retries.into() })
}

/// The network in `NAME` or `name=NAME,alias=…`.
fn network_name(text: &str) -> &str {
    if !text.contains('=') {
        return text;
    }
    text.split(',').find_map(|part| part.strip_prefix("name=")).unwrap_or(text)
}

fn network_options(text: &str) -> anyhow::Result<EndpointConfig> {
    let mut endpoint = EndpointConfig::default();
    if !text.contains('=') {
        return Ok(endpoint);
    }
    for part in text.split(',') {
        let wrong = || format!("--network {text}: {part:?}");
        match part.split_once('=') {
            Some(("name", _)) => {}
            Some(("alias", alias)) => endpoint.aliases.push(alias.into()),
            Some(("ip", address)) => endpoint.ipam_config.ipv4_address = address.into(),
            Some(("ip6", address)) => endpoint.ipam_config.ipv6_address = address.into(),
            Some(("mac-address", address)) => endpoint.mac_address = address.into(),
            Some(("driver-opt", option)) => {
                let (key, value) = option.split_once('=').with_context(wrong)?;
                endpoint.driver_opts.insert(key.into(), value.into());
            }
            Some(("gw-priority", priority)) => endpoint.gw_priority = priority.parse().with_context(wrong)?,
            _ => bail!("--network {text}: unknown key {part:?}"),
        }
    }
    Ok(endpoint)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Parser)]
    #[command(disable_help_flag = true)]
    struct Create {
        #[command(flatten)]
        flags: ContainerFlags,
    }

    fn read(line: &str) -> ContainerFlags {
        Create::try_parse_from(std::iter::once("create").chain(line.split(' '))).unwrap().flags
    }

    #[test]
    fn arguments_after_the_image_belong_to_the_command() {
        let flags = read("--rm -it busybox ls --rm -l");
        assert_eq!(flags.request(false).unwrap().cmd.0, ["ls", "--rm", "-l"]);
        assert_eq!((flags.image(), flags.rm, flags.tty, flags.interactive), ("busybox", true, true, true));
        assert!(Create::try_parse_from(["create", "--wings", "2", "busybox"]).is_err());
    }

    #[test]
    fn a_command_line_becomes_the_request_that_dockers_client_sends() {
        let body = read("-h web --name w -v /data -v vol:/v -p 80 --restart on-failure:3 -m 64M --ulimit nofile=1:2 x")
            .request(true)
            .unwrap();
        let body = json!(body);
        assert_eq!((&body["Hostname"], &body["AttachStdout"]), (&json!("web"), &json!(false)));
        assert_eq!(body["Volumes"], json!({"/data": {}}));
        let host = &body["HostConfig"];
        assert_eq!(host["Binds"], json!(["vol:/v"]));
        assert_eq!(host["RestartPolicy"], json!({"Name": "on-failure", "MaximumRetryCount": 3}));
        assert_eq!((&host["Memory"], &host["NetworkMode"]), (&json!(64 << 20), &json!("default")));
        assert_eq!(host["Ulimits"], json!([{"Name": "nofile", "Soft": 1, "Hard": 2}]));
    }

    #[test]
    fn networks_have_names_addresses_and_aliases() {
        let body = read("--network name=a,alias=b --network c --ip 10.0.0.2 x").request(true).unwrap();
        let endpoints = body.networking_config.endpoints_config.iter();
        let endpoints = endpoints.map(|(name, to)| json!([name, to.aliases, to.ipam_config.ipv4_address]));
        assert_eq!(endpoints.collect::<Vec<_>>(), [json!(["a", ["b"], "10.0.0.2"]), json!(["c", [], ""])]);
        assert_eq!(body.host_config.network_mode, "a");
        assert!(read("--network host x").request(true).unwrap().networking_config.endpoints_config.is_empty());
    }

    #[test]
    fn a_connected_client_attaches_to_the_output_and_with_i_to_the_input() {
        let all = Attach { stdin: true, stdout: true, stderr: true };
        assert_eq!(read("-i x").attach(false).unwrap(), all);
        assert_eq!(read("x").attach(false).unwrap(), Attach { stdin: false, ..all });
        assert_eq!(read("-a stderr x").attach(false).unwrap(), Attach { stdin: false, stdout: false, stderr: true });
        assert!(read("-a stderr x").attach(true).is_err() && read("-a x x").attach(false).is_err());
    }
}
