//! The settings of the Docker Engine API, with the meaning that dockerd gives them.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use skep_identity::files::ServerFiles;
use skep_proto::model::role::Role;

use super::{Problems, Settings};
use crate::api::{ApiAddress, ApiConfig, DashboardCertificate, PLAIN_TCP, is_host_name};

pub(super) fn read(settings: &Settings, run_dir: &Path, problems: &mut Problems) -> ApiConfig {
    let (mut hosts, read_only) = addresses(settings, problems);
    // As with dockerd, an address may be named twice.
    let given = std::mem::take(&mut hosts);
    for host in given {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    if hosts.is_empty() {
        hosts.push(ApiAddress::Unix(run_dir.join("docker.sock")));
    }
    let tls = tls(settings);
    let allow_plain_tcp = settings.allow_plain_tcp.unwrap_or(false);
    if tls.is_none() {
        if !allow_plain_tcp && hosts.iter().any(|host| matches!(host, ApiAddress::Tcp(_))) {
            problems.0.push(format!("--host tcp://…: {PLAIN_TCP}"));
        }
        if [&settings.tlscacert, &settings.tlscert, &settings.tlskey].iter().any(|file| file.is_some()) {
            problems.0.push("--tlscacert, --tlscert and --tlskey are for --tlsverify or --tls: add one of them".into());
        }
    }
    let dashboard = dashboard(settings, problems);
    ApiConfig { hosts, read_only, dashboard, tls, allow_plain_tcp, group: settings.group.clone() }
}

/// The dashboard's own address. Its sessions are worth as much as root's socket, so it has no form without TLS.
fn dashboard(settings: &Settings, problems: &mut Problems) -> Option<(SocketAddr, DashboardCertificate)> {
    let address = problems.parse("--dashboard", settings.dashboard.as_deref());
    let names = &settings.dashboard_name;
    for name in names.iter().filter(|name| name.parse::<IpAddr>().is_err() && !is_host_name(name)) {
        problems.0.push(format!("--dashboard-name {name}: write a host name or an address, without a port"));
    }
    let certificate = match (settings.dashboard_cert.clone(), settings.dashboard_key.clone()) {
        (Some(cert), Some(key)) if names.is_empty() => DashboardCertificate::Files(ServerFiles { ca: None, cert, key }),
        (None, None) => DashboardCertificate::Cluster(names.clone()),
        (Some(_), Some(_)) => {
            let why = "it is for the cluster's certificate, and --dashboard-cert names another: remove one of them";
            problems.0.push(format!("--dashboard-name: {why}"));
            return None;
        }
        (Some(_), None) | (None, Some(_)) => {
            let why = "a certificate needs its key: give both, or none for a certificate of the cluster";
            problems.0.push(format!("--dashboard-cert and --dashboard-key: {why}"));
            return None;
        }
    };
    if settings.dashboard.is_none() && certificate != DashboardCertificate::Cluster(Vec::new()) {
        let why = "they are for --dashboard ADDRESS:PORT: add it";
        problems.0.push(format!("--dashboard-cert, --dashboard-key and --dashboard-name: {why}"));
    }
    Some((address?, certificate))
}

/// The addresses for everything, and the sockets for viewers: `unix:///PATH,role=viewer`. The role is a value of its own
/// after flags and variables, which are split at commas.
fn addresses(settings: &Settings, problems: &mut Problems) -> (Vec<ApiAddress>, Vec<PathBuf>) {
    let mut found: Vec<(ApiAddress, Role)> = Vec::new();
    for part in settings.host.iter().flat_map(|host| host.split(',')) {
        let Some(role) = part.strip_prefix("role=") else {
            found.extend(problems.parse("--host", Some(part)).map(|address| (address, Role::Admin)));
            continue;
        };
        match (problems.parse::<Role>("--host", Some(role)), found.last_mut()) {
            (Some(role), Some((ApiAddress::Unix(_), of_socket))) if role != Role::Operator => *of_socket = role,
            (Some(Role::Operator), _) => {
                let why = "who may update services through Docker's API can do anything: use viewer, or a token for the dashboard";
                problems.0.push(format!("--host …,role=operator: {why}"));
            }
            (Some(_), _) => problems.0.push("--host …,role=: a role is for an address of the form unix:///PATH".into()),
            (None, _) => {}
        }
    }
    let (all, viewers): (Vec<_>, Vec<_>) = found.into_iter().partition(|(_, role)| *role == Role::Admin);
    let socket = |(address, _)| match address {
        ApiAddress::Unix(path) => Some(path),
        ApiAddress::Tcp(_) | ApiAddress::Activated(_) => None,
    };
    (all.into_iter().map(|(address, _)| address).collect(), viewers.into_iter().filter_map(socket).collect())
}

/// `--tlsverify` alone turns TLS on, whatever its value.
fn tls(settings: &Settings) -> Option<ServerFiles> {
    let verifies = match (settings.tlsverify, settings.tls) {
        (Some(verifies), _) => verifies,
        (None, Some(true)) => false,
        (None, Some(false) | None) => return None,
    };
    let pick = |given: &Option<PathBuf>, name: &str| given.clone().unwrap_or_else(|| default_directory().join(name));
    Some(ServerFiles {
        ca: verifies.then(|| pick(&settings.tlscacert, "ca.pem")),
        cert: pick(&settings.tlscert, "cert.pem"),
        key: pick(&settings.tlskey, "key.pem"),
    })
}

fn default_directory() -> PathBuf {
    let read = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    read("DOCKER_CERT_PATH").unwrap_or_else(|| read("HOME").unwrap_or_else(|| "/root".into()).join(".docker"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(yaml: &str) -> Result<ApiConfig, Vec<String>> {
        let mut problems = Problems::default();
        let config = read(&serde_saphyr::from_str(yaml).unwrap(), Path::new("/r"), &mut problems);
        if problems.0.is_empty() { Ok(config) } else { Err(problems.0) }
    }

    #[test]
    fn plain_tcp_must_be_allowed() {
        let problems = config("host: ['tcp://127.0.0.1:2375']").unwrap_err();
        assert!(problems[0].contains("--allow-plain-tcp"), "{problems:?}");
        let warnings = config("host: ['tcp://127.0.0.1']\nallow-plain-tcp: true").unwrap().warnings();
        assert!(warnings[0].contains("accessible on http://127.0.0.1:2375 without encryption"), "{warnings:?}");
    }

    #[test]
    fn a_socket_for_viewers_is_beside_the_daemons_own() {
        for yaml in ["host: ['unix:///run/read.sock,role=viewer']", "host: ['unix:///run/read.sock', 'role=viewer']"] {
            let found = config(yaml).unwrap();
            assert_eq!(found.hosts, [ApiAddress::Unix("/r/docker.sock".into())]);
            assert_eq!(found.read_only, [Path::new("/run/read.sock")]);
        }
        for wrong in ["unix:///x,role=operator", "tcp://127.0.0.1,role=viewer", "role=viewer", "unix:///x,role=root"] {
            assert!(config(&format!("host: ['{wrong}']")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_dashboard_has_a_certificate_of_the_cluster_or_of_files() {
        assert_eq!(config("log: info").unwrap().dashboard, None);
        let address = "dashboard: '0.0.0.0:7443'\n";
        let files = "dashboard-cert: /c\ndashboard-key: /k\n";
        let read = |text: String| config(&text).map(|config| config.dashboard.unwrap().1);
        let own = ServerFiles { ca: None, cert: "/c".into(), key: "/k".into() };
        assert_eq!(read(format!("{address}{files}")), Ok(DashboardCertificate::Files(own)));
        let name = "dashboard-name: [skep.example, 192.0.2.1]\n";
        let names = vec!["skep.example".to_owned(), "192.0.2.1".to_owned()];
        assert_eq!(read(format!("{address}{name}")), Ok(DashboardCertificate::Cluster(names)));
        for wrong in [files.to_owned(), name.to_owned(), format!("{address}{files}{name}")] {
            assert!(config(&wrong).is_err(), "{wrong}");
        }
        for wrong in ["dashboard-cert: /c", "dashboard-key: /k", "dashboard-name: ['m1:7443']", "dashboard-name: [a_b]"]
        {
            assert!(config(&format!("{address}{wrong}")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn clients_are_verified_unless_only_tls_was_asked_for() {
        let files = "host: ['tcp://[::]']\ntlscacert: /ca\ntlscert: /cert\ntlskey: /key\n";
        let verified = config(&format!("{files}tlsverify: true")).unwrap();
        assert_eq!(verified.tls.as_ref().and_then(|tls| tls.ca.as_deref()), Some(Path::new("/ca")));
        assert!(verified.warnings().is_empty());
        for setting in ["tls: true", "tlsverify: false"] {
            let open = config(&format!("{files}{setting}")).unwrap();
            assert_eq!(open.tls.as_ref().map(|tls| &tls.ca), Some(&None), "{setting}");
            assert!(open.warnings()[0].contains("https://[::]:2376 without TLS client verification"));
        }
        assert!(config("tlscert: /cert").is_err());
    }
}
