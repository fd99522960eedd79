//! Conversion of the containers of tasks.

use skep_proto::model::container::{
    ConfigReference, ContainerSpec, DnsConfig, FileTarget, Healthcheck, Privileges, SecretReference, Ulimit,
};

use super::{duration, isolation, limits, mount};
use crate::RequestError;
use crate::time::nanos;
use crate::types::service as json;

///
/// # Errors
/// 400 for invalid values, 501 for unsupported ones.
pub fn read(spec: json::ContainerSpec) -> Result<ContainerSpec, RequestError> {
    let json::ContainerSpec {
        image,
        labels,
        command,
        args,
        hostname,
        env,
        dir,
        user,
        groups,
        init,
        stop_signal,
        tty,
        open_stdin,
        read_only,
        mounts,
        stop_grace_period,
        healthcheck,
        hosts,
        dns_config,
        secrets,
        configs,
        isolation,
        sysctls,
        capability_add,
        capability_drop,
        ulimits,
        privileges,
        oom_score_adj,
        host_options,
    } = spec;
    if !["", "default"].contains(&isolation.as_str()) {
        return Err(RequestError::invalid_argument(format!("invalid isolation: {isolation:?}")));
    }
    Ok(ContainerSpec {
        name: String::new(),
        image,
        labels,
        command,
        args,
        hostname,
        env,
        dir,
        user,
        groups,
        init,
        stop_signal,
        stop_grace: stop_grace_period.map(|n| duration("ContainerSpec: StopGracePeriod", n)).transpose()?,
        tty,
        open_stdin,
        read_only,
        mounts: mounts.into_iter().map(mount::read).collect::<Result<_, _>>()?,
        healthcheck: healthcheck.map(|check| read_healthcheck(check, &SERVICE_WORDS)).transpose()?,
        hosts,
        dns: dns_config.map(read_dns).transpose()?,
        secrets: secrets.into_iter().map(read_secret).collect::<Result<_, _>>()?,
        configs: configs.into_iter().map(read_config).collect::<Result<_, _>>()?,
        sysctls,
        cap_add: capability_add,
        cap_drop: capability_drop,
        ulimits: ulimits.into_iter().map(read_ulimit).collect(),
        privileges: privileges.map(read_privileges).transpose()?,
        registry_auth: None,
        pod: None,
        oom_score_adj: limits::oom_score(oom_score_adj)?,
        swap: None,
        swappiness: None,
        host_options,
    })
}

/// Like dockerd, adds `Isolation`. Registry credentials are left out.
pub fn show(spec: &ContainerSpec) -> json::ContainerSpec {
    json::ContainerSpec {
        image: spec.image.clone(),
        labels: spec.labels.clone(),
        command: spec.command.clone(),
        args: spec.args.clone(),
        hostname: spec.hostname.clone(),
        env: spec.env.clone(),
        dir: spec.dir.clone(),
        user: spec.user.clone(),
        groups: spec.groups.clone(),
        init: spec.init,
        stop_signal: spec.stop_signal.clone(),
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        read_only: spec.read_only,
        mounts: spec.mounts.iter().map(mount::show).collect(),
        stop_grace_period: spec.stop_grace.map(nanos),
        healthcheck: spec.healthcheck.as_ref().map(show_healthcheck),
        hosts: spec.hosts.clone(),
        dns_config: spec.dns.as_ref().map(|dns| json::DnsConfig {
            nameservers: dns.nameservers.iter().map(ToString::to_string).collect(),
            search: dns.search.clone(),
            options: dns.options.clone(),
        }),
        secrets: spec
            .secrets
            .iter()
            .map(|s| json::SecretReference {
                file: s.file.as_ref().map(show_file),
                id: s.id.to_string(),
                name: s.name.clone(),
            })
            .collect(),
        configs: spec
            .configs
            .iter()
            .map(|c| json::ConfigReference {
                file: c.file.as_ref().map(show_file),
                id: c.id.to_string(),
                name: c.name.clone(),
            })
            .collect(),
        isolation: "default".into(),
        sysctls: spec.sysctls.clone(),
        capability_add: spec.cap_add.clone(),
        capability_drop: spec.cap_drop.clone(),
        ulimits: spec.ulimits.iter().map(show_ulimit).collect(),
        privileges: spec.privileges.as_ref().map(show_privileges),
        oom_score_adj: spec.oom_score_adj.into(),
        host_options: spec.host_options.clone(),
    }
}

/// Prefix and name of a health check in error messages.
pub struct HealthcheckWords {
    prefix: &'static str,
    name: &'static str,
}

const SERVICE_WORDS: HealthcheckWords = HealthcheckWords { prefix: "ContainerSpec: ", name: "HealthConfig" };
pub const CONTAINER_WORDS: HealthcheckWords = HealthcheckWords { prefix: "", name: "Healthcheck" };

/// Reads a health check by Docker's rules.
///
/// # Errors
/// 400 for invalid durations and counts.
pub fn read_healthcheck(
    check: json::Healthcheck,
    HealthcheckWords { prefix, name }: &HealthcheckWords,
) -> Result<Healthcheck, RequestError> {
    let json::Healthcheck { test, interval, timeout, start_period, start_interval, retries } = check;
    for (what, value) in
        [("Interval", interval), ("Timeout", timeout), ("StartPeriod", start_period), ("StartInterval", start_interval)]
    {
        if value != 0 && value < 1_000_000 {
            let text = format!("{prefix}{what} in {name} cannot be less than 1ms");
            return Err(RequestError::invalid_argument(text));
        }
    }
    Ok(Healthcheck {
        test,
        interval: duration("Interval", interval)?,
        timeout: duration("Timeout", timeout)?,
        start_period: duration("StartPeriod", start_period)?,
        start_interval: duration("StartInterval", start_interval)?,
        retries: u32::try_from(retries)
            .map_err(|_| RequestError::invalid_argument(format!("{prefix}Retries in {name} cannot be negative")))?,
    })
}

pub fn show_healthcheck(check: &Healthcheck) -> json::Healthcheck {
    json::Healthcheck {
        test: check.test.clone(),
        interval: nanos(check.interval),
        timeout: nanos(check.timeout),
        start_period: nanos(check.start_period),
        start_interval: nanos(check.start_interval),
        retries: i64::from(check.retries),
    }
}

///
/// # Errors
/// 400 for a server that is not an IP address.
pub fn read_dns(dns: json::DnsConfig) -> Result<DnsConfig, RequestError> {
    let json::DnsConfig { nameservers, search, options } = dns;
    let nameservers = nameservers
        .iter()
        .map(|text| text.parse().map_err(|_| RequestError::invalid_argument(format!("{text} is not an ip address"))))
        .collect::<Result<_, _>>()?;
    Ok(DnsConfig { nameservers, search, options })
}

fn read_secret(secret: json::SecretReference) -> Result<SecretReference, RequestError> {
    let json::SecretReference { file, id, name } = secret;
    let id = id.parse().map_err(|_| RequestError::invalid_argument(format!("malformed secret reference {id}")))?;
    Ok(SecretReference { id, name, file: file.map(read_file) })
}

fn read_config(config: json::ConfigReference) -> Result<ConfigReference, RequestError> {
    let json::ConfigReference { file, id, name } = config;
    let id = id.parse().map_err(|_| RequestError::invalid_argument(format!("malformed config reference {id}")))?;
    Ok(ConfigReference { id, name, file: file.map(read_file) })
}

fn read_file(file: json::FileTarget) -> FileTarget {
    let json::FileTarget { name, uid, gid, mode } = file;
    FileTarget { name, uid, gid, mode }
}

fn show_file(file: &FileTarget) -> json::FileTarget {
    json::FileTarget { name: file.name.clone(), uid: file.uid.clone(), gid: file.gid.clone(), mode: file.mode }
}

/// `CredentialSpec` is refused by name.
fn read_privileges(privileges: json::Privileges) -> Result<Privileges, RequestError> {
    let json::Privileges { selinux_context, seccomp, app_armor, no_new_privileges, privileged, devices } = privileges;
    let seccomp = seccomp.unwrap_or_default();
    let seccomp_unconfined = match seccomp.mode.as_str() {
        "" | "default" => false,
        "unconfined" => true,
        "custom" => return Err(RequestError::not_supported("a custom seccomp profile")),
        other => return Err(RequestError::invalid_argument(format!("unrecognized seccomp mode: {other}"))),
    };
    let app_armor = app_armor.unwrap_or_default();
    if !["", "default", "disabled"].contains(&app_armor.mode.as_str()) {
        return Err(RequestError::invalid_argument(format!("unrecognized AppArmor mode: {}", app_armor.mode)));
    }
    Ok(Privileges {
        no_new_privileges,
        seccomp_unconfined,
        apparmor_unconfined: app_armor.mode == "disabled",
        privileged: privileged.unwrap_or_default(),
        devices: devices.iter().flatten().map(isolation::read_device).collect::<Result<_, _>>()?,
        selinux: selinux_context.map(read_selinux).unwrap_or_default(),
    })
}

fn show_privileges(privileges: &Privileges) -> json::Privileges {
    let mode = |mode: &str| json::ProfileMode { mode: mode.into() };
    json::Privileges {
        seccomp: privileges.seccomp_unconfined.then(|| mode("unconfined")),
        app_armor: privileges.apparmor_unconfined.then(|| mode("disabled")),
        no_new_privileges: privileges.no_new_privileges,
        privileged: privileges.privileged.then_some(true),
        devices: (!privileges.devices.is_empty()).then(|| isolation::show_devices(&privileges.devices)),
        selinux_context: show_selinux(&privileges.selinux),
    }
}

fn read_selinux(context: json::SelinuxContext) -> Vec<String> {
    let json::SelinuxContext { disable, user, role, kind, level } = context;
    let parts = [("user", user), ("role", role), ("type", kind), ("level", level)];
    let parts = parts.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| format!("{key}:{value}"));
    disable.then(|| "disable".to_owned()).into_iter().chain(parts).collect()
}

fn show_selinux(options: &[String]) -> Option<json::SelinuxContext> {
    let part = |key: &str| options.iter().find_map(|option| option.strip_prefix(key)).unwrap_or_default().to_owned();
    (!options.is_empty()).then(|| json::SelinuxContext {
        disable: options.iter().any(|option| option == "disable"),
        user: part("user:"),
        role: part("role:"),
        kind: part("type:"),
        level: part("level:"),
    })
}

pub fn read_ulimit(limit: json::Ulimit) -> Ulimit {
    let json::Ulimit { name, hard, soft } = limit;
    Ulimit { name, soft, hard }
}

pub fn show_ulimit(limit: &Ulimit) -> json::Ulimit {
    json::Ulimit { name: limit.name.clone(), hard: limit.hard, soft: limit.soft }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decode;

    #[test]
    fn security_options_are_shown_unchanged_and_refused_by_name() {
        let of = |text: &str| read_privileges(decode::read(serde_json::from_str(text).unwrap())?);
        let given = serde_json::json!({
            "Seccomp": {"Mode": "unconfined"}, "AppArmor": {"Mode": "disabled"}, "NoNewPrivileges": true
        });
        let read = of(&given.to_string()).unwrap();
        assert!(read.seccomp_unconfined && read.apparmor_unconfined);
        assert_eq!(serde_json::to_value(show_privileges(&read)).unwrap(), given);
        let message = |text: &str| of(text).unwrap_err().to_string();
        assert!(
            message(r#"{"CredentialSpec":{"File":"x"}}"#).starts_with("Privileges.CredentialSpec is not supported")
        );
        let context = serde_json::json!({"Disable": true, "User": "", "Role": "", "Type": "spc_t", "Level": "s0:c1"});
        let labelled = of(&serde_json::json!({"SELinuxContext": context}).to_string()).unwrap();
        assert_eq!(serde_json::to_value(show_privileges(&labelled)).unwrap()["SELinuxContext"], context);
        assert!(of(r#"{"Seccomp":{"Mode":"custom"}}"#).is_err() && of(r#"{"AppArmor":{"Mode":"x"}}"#).is_err());
        let quiet = r#"{"CredentialSpec":null,"SELinuxContext":null,"NoNewPrivileges":false}"#;
        assert_eq!(of(quiet), Ok(Privileges::default()));
    }
}
