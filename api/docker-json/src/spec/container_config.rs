//! Converts the request `POST /containers/create` into the engine's configuration.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use skep_proto::model::ContainerId;
use skep_proto::model::container::{ContainerSpec, DnsConfig, Driver, HOST_GATEWAY};
use skep_proto::model::engine::{ContainerConfig, ContainerRestart, NetworkLink, NetworkMode};
use skep_proto::model::isolation::Isolation;
use skep_proto::model::stdio::AttachedStreams;
use skep_proto::model::task::{Limits, Resources};

use super::container_spec::{CONTAINER_WORDS, read_healthcheck, read_ulimit};
use super::host_keys::{self, ContainerKeys};
use super::sharing::{self, Sharing};
use super::{container_mounts, container_network, container_spec, isolation, limits, links, mount, ports};
use crate::RequestError;
use crate::types::container as json;
use crate::types::host_config::{LogConfig, RestartPolicy};
use crate::types::service as json_service;

/// A parsed request. The route resolves the parts that need the engine.
#[derive(Debug)]
pub struct NewContainer {
    /// The route replaces [`NetworkMode::ContainerNamed`] if that container exists.
    pub config: ContainerConfig,
    pub sharing: Sharing,
    /// Targets of the mounts that the client named, which those of other containers do not replace.
    pub named_mounts: BTreeSet<String>,
    /// Links to containers on the default bridge, by name.
    pub links: Vec<NetworkLink>,
    /// Also publish the ports that the image declares.
    pub publish_all: bool,
    /// Run the image's command without its entry point.
    pub only_images_command: bool,
    pub warnings: Vec<String>,
}

///
/// # Errors
/// 400 for invalid values, 501 for unsupported ones.
#[allow(clippy::too_many_lines)] // It names each key of the request once, and each setting.
pub fn read(id: ContainerId, name: &str, request: json::ContainerCreate) -> Result<NewContainer, RequestError> {
    let json::ContainerCreate {
        hostname,
        domainname,
        user,
        attach_stdin,
        attach_stdout,
        attach_stderr,
        exposed_ports,
        tty,
        open_stdin,
        stdin_once,
        env,
        cmd,
        healthcheck,
        image,
        volumes,
        working_dir,
        entrypoint,
        network_disabled,
        mac_address,
        labels,
        stop_signal,
        stop_timeout,
        host_config,
        networking_config,
    } = request;
    let posted = serde_json::to_string(&host_config).expect("it has no key that is not text");
    let (resource_keys, isolation_keys, mount_keys, own_keys) = host_keys::split(host_config);
    let ContainerKeys {
        log_config,
        network_mode,
        port_bindings,
        restart_policy,
        auto_remove,
        volume_driver,
        console_size,
        cap_add,
        cap_drop,
        dns,
        dns_options,
        dns_search,
        extra_hosts,
        group_add,
        links,
        privileged,
        publish_all_ports,
        readonly_rootfs,
        sysctls,
        ulimits,
        init,
    } = own_keys;
    let isolation = Isolation { domainname, ..isolation::read(&isolation_keys)? };
    let sharing = sharing::read(&isolation_keys, mount_keys.volumes_from.as_deref().unwrap_or_default())?;
    let (limits, cgroup) = limits::read(&resource_keys)?;
    if image.is_empty() {
        return Err(RequestError::bad_request("no image was given: ContainerConfig.Image is empty"));
    }
    container_name(name)?;
    let mut ports = ports::bindings(&port_bindings)?;
    let exposed = exposed_ports.keys().map(|key| ports::exposed(key)).collect::<Result<Vec<_>, _>>()?;
    if publish_all_ports {
        ports::publish(&exposed, &mut ports);
    }
    let network = container_network::read(&network_mode, networking_config, network_disabled)?;
    let mut network = container_network::with_mac(network, &mac_address)?;
    let links = links::read(links.as_deref().unwrap_or_default(), &mut network)?;
    let (mounts, named_mounts) = container_mounts::read(mount_keys, volumes.into_keys())?;
    let Entry { command, args, only_images_command } = read_command(entrypoint, cmd.0)?;
    if !stop_signal.is_empty() && skep_proto::signal::parse(&stop_signal).is_none() {
        return Err(RequestError::bad_request(format!("Invalid signal: {stop_signal}")));
    }
    let spec = ContainerSpec {
        image,
        labels,
        command,
        args,
        hostname,
        env: environment(env)?,
        dir: working_directory(&working_dir)?,
        user,
        groups: group_add.unwrap_or_default(),
        init,
        stop_signal,
        stop_grace: stop_timeout.map(stop_grace),
        tty,
        open_stdin,
        read_only: readonly_rootfs,
        mounts,
        healthcheck: healthcheck.map(|check| read_healthcheck(check, &CONTAINER_WORDS)).transpose()?,
        hosts: extra_hosts.iter().flatten().map(|h| host_line(h)).collect::<Result<_, _>>()?,
        dns: resolver([dns, dns_search, dns_options])?,
        sysctls,
        cap_add: cap_add.unwrap_or_default(),
        cap_drop: cap_drop.unwrap_or_default(),
        ulimits: ulimits.unwrap_or_default().into_iter().map(read_ulimit).collect(),
        ..ContainerSpec::default()
    };
    let LogConfig { kind: driver, config: options } = log_config;
    let warnings = discarded(&spec, &network).into_iter().chain(isolation::label_warning(&isolation)).collect();
    let config = ContainerConfig {
        id,
        name: name.trim_start_matches('/').to_owned(),
        spec,
        resources: Resources { limits: (limits != Limits::default()).then_some(limits), reservations: None },
        cgroup,
        network,
        links: Vec::new(),
        ports,
        exposed,
        auto_remove,
        restart: self::restart_policy(&restart_policy, auto_remove)?,
        privileged,
        isolation,
        stdin_once,
        attach: AttachedStreams { stdin: attach_stdin, stdout: attach_stdout, stderr: attach_stderr },
        log: (!driver.is_empty() || !options.is_empty()).then_some(Driver { name: driver, options }),
        task: None,
        origin: None,
        identity: None,
        console_size: console_size.into(),
        volume_driver,
        posted,
    };
    check_conflicts(&config, publish_all_ports)?;
    let publish_all = publish_all_ports;
    Ok(NewContainer { config, sharing, named_mounts, links, publish_all, only_images_command, warnings })
}

/// Refuses settings that a shared namespace would leave without effect (moby `runconfig/hostconfig.go`).
fn check_conflicts(config: &ContainerConfig, publish_all: bool) -> Result<(), RequestError> {
    let spec = &config.spec;
    let isolation = &config.isolation;
    let shares_network = matches!(config.network, NetworkMode::ContainerNamed(_));
    let has_servers = spec.dns.as_ref().is_some_and(|dns| !dns.nameservers.is_empty());
    let publishes = publish_all || !config.ports.is_empty();
    let conflicts = [
        (isolation.host_uts && !spec.hostname.is_empty(), "hostname and the UTS mode"),
        (isolation.host_uts && !isolation.domainname.is_empty(), "domainname and the UTS mode"),
        (shares_network && has_servers, "dns and the network mode"),
        (shares_network && !spec.hosts.is_empty(), "custom host-to-IP mapping and the network mode"),
        (shares_network && publishes, "port publishing and the container type network mode"),
        (shares_network && !config.exposed.is_empty(), "port exposing and the container type network mode"),
    ];
    match conflicts.into_iter().find(|(is_given, _)| *is_given) {
        Some((_, what)) => Err(RequestError::bad_request(format!("conflicting options: {what}"))),
        None => spec.check_etc_texts(&isolation.domainname).map_err(RequestError::bad_request),
    }
}

/// The warning for settings that dockerd accepts and a shared network leaves without effect.
fn discarded(spec: &ContainerSpec, network: &NetworkMode) -> Option<String> {
    let text = "DNS search domains and options are discarded when using the network of another container";
    (spec.dns.is_some() && matches!(network, NetworkMode::ContainerNamed(_))).then(|| text.to_owned())
}

/// Checks that each variable has a name.
///
/// # Errors
/// 400 with Docker's message.
pub fn environment(env: Vec<String>) -> Result<Vec<String>, RequestError> {
    match env.iter().find(|entry| entry.is_empty() || entry.starts_with('=')) {
        Some(wrong) => Err(RequestError::bad_request(format!("invalid environment variable: {wrong}"))),
        None => Ok(env),
    }
}

fn working_directory(given: &str) -> Result<String, RequestError> {
    if !given.is_empty() && !given.starts_with('/') {
        let text = format!("the working directory '{given}' is invalid, it needs to be an absolute path");
        return Err(RequestError::bad_request(text));
    }
    Ok(mount::clean(given))
}

/// Reads name servers, search domains and options.
fn resolver(lists: [Option<Vec<String>>; 3]) -> Result<Option<DnsConfig>, RequestError> {
    let [nameservers, search, options] = lists.map(Option::unwrap_or_default);
    let dns = json_service::DnsConfig { nameservers, search, options };
    (dns != json_service::DnsConfig::default()).then(|| container_spec::read_dns(dns)).transpose()
}

/// Negative seconds mean to wait forever.
fn stop_grace(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(u64::MAX))
}

/// Checks a container's name: `[a-zA-Z0-9][a-zA-Z0-9_.-]+`, optionally after a slash.
///
/// # Errors
/// 400 with Docker's message.
pub fn container_name(name: &str) -> Result<(), RequestError> {
    let bare = name.trim_prefix('/');
    let ok = bare.len() > 1
        && bare.starts_with(|c: char| c.is_ascii_alphanumeric())
        && bare.chars().all(|c| c.is_ascii_alphanumeric() || ['_', '.', '-'].contains(&c));
    if ok {
        return Ok(());
    }
    Err(RequestError::bad_request(format!(
        "Invalid container name ({bare}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
    )))
}

struct Entry {
    command: Vec<String>,
    args: Vec<String>,
    only_images_command: bool,
}

/// A given but empty entry point removes that of the image (moby `daemon/commit.go`, `merge`). An empty list keeps the
/// image's command; a list with one empty word removes it as well.
fn read_command(entrypoint: Option<json::Words>, cmd: Vec<String>) -> Result<Entry, RequestError> {
    let whole = |command| Entry { command, args: Vec::new(), only_images_command: false };
    match entrypoint {
        None => Ok(Entry { command: Vec::new(), args: cmd, only_images_command: false }),
        Some(words) if words.0 == [""] && cmd.is_empty() => Err(RequestError::bad_request("no command specified")),
        Some(words) if words.0 == [""] => Ok(whole(cmd)),
        Some(words) if words.0.is_empty() && cmd.is_empty() => {
            Ok(Entry { only_images_command: true, ..whole(Vec::new()) })
        }
        Some(words) if words.0.is_empty() => Ok(whole(cmd)),
        Some(words) => Ok(Entry { command: words.0, args: cmd, only_images_command: false }),
    }
}

///
/// # Errors
/// 400 with Docker's message.
pub fn restart_policy(policy: &RestartPolicy, auto_remove: bool) -> Result<ContainerRestart, RequestError> {
    let RestartPolicy { name, maximum_retry_count } = policy;
    if *maximum_retry_count < 0 {
        return Err(RequestError::bad_request("invalid restart policy: maximum retry count cannot be negative"));
    }
    let retries = u32::try_from(*maximum_retry_count).unwrap_or(u32::MAX);
    let restart = match name.as_str() {
        "" | "no" => ContainerRestart::No,
        "always" => ContainerRestart::Always,
        "unless-stopped" => ContainerRestart::UnlessStopped,
        "on-failure" => ContainerRestart::OnFailure(retries),
        other => {
            return Err(RequestError::bad_request(format!(
                "invalid restart policy: unknown policy '{other}'; use one of 'no', 'always', 'on-failure', or 'unless-stopped'"
            )));
        }
    };
    if retries > 0 && !matches!(restart, ContainerRestart::OnFailure(_)) {
        return Err(RequestError::bad_request(
            "invalid restart policy: maximum retry count can only be used with 'on-failure'",
        ));
    }
    if auto_remove && restart != ContainerRestart::No {
        return Err(RequestError::bad_request("can't create 'AutoRemove' container with restart policy"));
    }
    Ok(restart)
}

/// Converts `NAME:IP` of `--add-host` to a line of `/etc/hosts`. For [`HOST_GATEWAY`] the engine inserts the address at
/// each start.
fn host_line(text: &str) -> Result<String, RequestError> {
    let (name, ip) = text
        .split_once([':', '='])
        .ok_or_else(|| RequestError::bad_request(format!("bad format for add-host: \"{text}\"")))?;
    if ip == HOST_GATEWAY {
        return Ok(format!("{ip} {name}"));
    }
    let ip: IpAddr = ip
        .trim_matches(['[', ']'])
        .parse()
        .map_err(|_| RequestError::bad_request(format!("invalid IP address in add-host: \"{ip}\"")))?;
    Ok(format!("{ip} {name}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn new(mut request: Value) -> Result<NewContainer, String> {
        request["Image"] = "busybox".into();
        read(ContainerId([1; 32]), "web", crate::decode::read(request).unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn settings_without_effect_are_refused_in_dockers_words() {
        let shared = |key: &str, value: &str| json!({"HostConfig": {"NetworkMode": "container:a", key: [value]}});
        for (request, text) in [
            (shared("Dns", "192.0.2.1"), "conflicting options: dns and the network mode"),
            (
                shared("ExtraHosts", "a:192.0.2.1"),
                "conflicting options: custom host-to-IP mapping and the network mode",
            ),
            (
                json!({"Hostname": "a", "HostConfig": {"UTSMode": "host"}}),
                "conflicting options: hostname and the UTS mode",
            ),
            (
                json!({"HostConfig": {"NetworkMode": "container:a", "PublishAllPorts": true}}),
                "conflicting options: port publishing and the container type network mode",
            ),
            (
                json!({"ExposedPorts": {"80/tcp": {}}, "HostConfig": {"NetworkMode": "container:a"}}),
                "conflicting options: port exposing and the container type network mode",
            ),
            (json!({"Env": ["=x"]}), "invalid environment variable: =x"),
            (json!({"Hostname": "a\nb"}), "invalid host name \"a\\nb\": it must not contain control characters"),
            (
                json!({"HostConfig": {"RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": -1}}}),
                "invalid restart policy: maximum retry count cannot be negative",
            ),
        ] {
            assert_eq!(new(request).unwrap_err(), text);
        }
        assert_eq!(new(shared("DnsSearch", "lan")).unwrap().warnings.len(), 1);
    }

    #[test]
    fn paths_are_cleaned_and_the_terminal_has_a_size() {
        let host = json!({"ConsoleSize": [31, 97], "Binds": ["data:/a//b/"]});
        let request = json!({"WorkingDir": "/tmp/", "Volumes": {"/a/b": {}, "/c/": {}, "/c": {}}, "HostConfig": host});
        let config = new(request).unwrap().config;
        let mounts: Vec<_> = config.spec.mounts.iter().map(|mount| (&*mount.source, &*mount.target)).collect();
        assert_eq!(mounts, [("data", "/a/b"), ("", "/c")]);
        assert_eq!((config.spec.dir.as_str(), config.console_size), ("/tmp", [31, 97].into()));
    }

    #[test]
    fn all_ports_can_be_declared_and_published() {
        let all: serde_json::Map<_, _> = (1..=65535).map(|port| (format!("{port}/tcp"), json!({}))).collect();
        let config = new(json!({"ExposedPorts": all, "HostConfig": {"PublishAllPorts": true}})).unwrap().config;
        assert_eq!(config.ports.len(), 65535);
    }
}
