//! `skep route` and `skep gateway`.

use std::time::SystemTime;

use anyhow::Context;
use clap::{Args, Subcommand};
use http::Method;
use skep_proto::model::certificate::Renewal;
use skep_proto::model::gateway::{DnsSettings, GatewaySettings, RouteStatus};
use skep_proto::model::route::parse_network;
use skep_proto::model::way_in::{FloatingAddress, RecordSettings};
use skep_proto::text::printable;
use skep_proto::units::parse_typed_duration;

use crate::client::{Client, encode};
use crate::output::format::Format;
use crate::output::table::Table;

/// Show the hosts and paths at which services answer
#[derive(Debug, Args)]
pub struct RouteCommand {
    #[command(subcommand)]
    action: RouteAction,
}

#[derive(Debug, Subcommand)]
enum RouteAction {
    /// List routes, with their guards, their requests of the last minute and their certificates; `skep status` names
    /// the slowest pages
    #[command(alias = "list")]
    Ls {
        /// json, or a text with fields such as {{.Route}}
        #[arg(long)]
        format: Option<String>,
    },
    /// Remove the guarded route of a removed service, so that a wider route gets its requests
    #[command(alias = "remove")]
    Rm {
        /// Routes, as `skep route ls` shows them, like shop.example.com/admin
        #[arg(required = true)]
        routes: Vec<String>,
    },
    /// Let the cluster replace a host's addresses in DNS, and maintain them from then on
    Adopt {
        /// Hosts, like shop.example.com; a host without a route is adopted once it gets a route, even from a stack's
        /// token
        #[arg(required = true)]
        hosts: Vec<String>,
    },
    /// Replace the keys and certificates of hosts, for example after the loss of a node
    ///
    /// The current certificate is served until the new one is issued. Let's Encrypt issues at most five certificates a
    /// week for a host.
    Renew {
        /// Like shop.example.com
        #[arg(required_unless_present = "all")]
        hosts: Vec<String>,
        /// All certificates that the cluster has ordered or signed
        #[arg(long, conflicts_with = "hosts")]
        all: bool,
        /// Afterwards, revoke the replaced certificates at their ACME authority
        #[arg(long)]
        revoke: bool,
    },
    /// Order a host's certificate now, after an order has failed
    Retry {
        /// Like shop.example.com
        #[arg(id = "name", value_name = "HOST")]
        host: String,
    },
}

/// Configure the gateway, which serves routes over HTTP and HTTPS
#[derive(Debug, Args)]
pub struct GatewayCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print the settings as JSON
    Inspect,
    /// Change settings; an empty value removes a setting
    Update(Box<UpdateFlags>),
}

#[derive(Debug, Args)]
struct UpdateFlags {
    /// Base domain, like apps.example.com: routes with only a port, and environments, get names below it
    #[arg(long)]
    domain: Option<String>,
    /// Port for HTTP [initially: 80]
    #[arg(long)]
    http_port: Option<u16>,
    /// Port for HTTPS [initially: 443]
    #[arg(long)]
    https_port: Option<u16>,
    /// Constraint on the nodes that run the gateway and get its keys, like node.labels.edge==true; may be repeated
    #[arg(long)]
    nodes: Vec<String>,
    /// Address or network of proxies whose X-Forwarded-For header is trusted; may be repeated
    #[arg(long)]
    trusted_proxy: Vec<String>,
    /// The trusted proxies begin each connection with a header of the PROXY protocol
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    proxy_protocol: Option<bool>,
    /// Write a line for each request to gateway/access.log in each node's root
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    access_log: Option<bool>,
    /// URL of the certificate authority's ACME directory [initially: Let's Encrypt]
    #[arg(long)]
    acme_directory: Option<String>,
    /// Address at which the authority may reach you
    #[arg(long)]
    acme_email: Option<String>,
    /// File with the root certificate that verifies the ACME server, in PEM
    #[arg(long)]
    acme_root: Option<String>,
    /// The authority's profile of certificates, like tlsserver
    #[arg(long)]
    acme_profile: Option<String>,
    #[command(flatten)]
    dns: DnsFlags,
    #[command(flatten)]
    way_in: WayInFlags,
}

#[derive(Debug, Args)]
struct WayInFlags {
    /// Keep the A and AAAA records of routes in the zones pointed at the nodes whose gateway answers
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dns_records: Option<bool>,
    /// Time for which resolvers may cache the records of `--dns-records` [initially: 15s]
    #[arg(long)]
    dns_ttl: Option<String>,
    /// With `--dns-records`, publish a node's private address if the node has no public address
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dns_private_addresses: Option<bool>,
    /// Unused address in the nodes' network; one node with a gateway holds it at a time
    #[arg(long)]
    floating_address: Option<String>,
    /// Program that moves a provider's floating IP; a node runs `PATH take ADDRESS` when it gets the floating address
    #[arg(long)]
    floating_command: Option<String>,
}

#[derive(Debug, Args)]
struct DnsFlags {
    /// DNS provider for wildcard certificates and `--dns-records`: rfc2136:SERVER[:PORT], cloudflare or command:/PATH
    #[arg(long)]
    dns_provider: Option<String>,
    /// Secret with the provider's key or token
    #[arg(long)]
    dns_secret: Option<String>,
    /// Zone that the provider may change, like example.com; may be repeated
    #[arg(long)]
    dns_zone: Vec<String>,
    /// Time for a new record to reach all name servers of its zone [initially: 1m]
    #[arg(long)]
    dns_wait: Option<String>,
    /// Use the DNS-01 challenge for all hosts in the zones, not only for wildcards
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dns_all_hosts: Option<bool>,
}

pub async fn run_route(command: RouteCommand, client: &Client) -> anyhow::Result<()> {
    match command.action {
        RouteAction::Ls { format } => list(format, client).await,
        RouteAction::Rm { routes } => {
            for route in routes {
                client.call(Method::DELETE, &format!("/skep/routes?route={}", encode(&route)), None).await?;
                println!("{route}");
            }
            Ok(())
        }
        RouteAction::Adopt { hosts } => {
            for host in hosts {
                post_for_host(&host, "adopt", client).await?;
            }
            Ok(())
        }
        RouteAction::Renew { hosts, revoke, .. } => {
            let answer = client.post("/skep/certificates/renew", &Renewal { hosts, revoke }).await?;
            serde_json::from_slice::<Vec<String>>(&answer)?.iter().for_each(|host| println!("{host}"));
            eprintln!(
                "These certificates are being replaced. If that fails, `skep doctor` says why. Certificates in \
                 secrets stay."
            );
            if revoke {
                eprintln!("Certificates of the cluster's own root end only with `skep swarm ca --rotate`.");
            }
            Ok(())
        }
        RouteAction::Retry { host } => post_for_host(&host, "retry", client).await,
    }
}

async fn post_for_host(host: &str, action: &str, client: &Client) -> anyhow::Result<()> {
    let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-.*".contains(c));
    anyhow::ensure!(is_host, "give a host without a path, like shop.example.com, not {host:?}");
    client.post(&format!("/skep/routes/{host}/{action}"), &()).await?;
    println!("{host}");
    Ok(())
}

async fn list(format: Option<String>, client: &Client) -> anyhow::Result<()> {
    let all: Vec<RouteStatus> = client.get("/skep/routes").await?;
    const COLUMNS: &[&str] =
        &["ROUTE", "SERVICE", "PORT", "TASKS", "REQUESTS", "FAILED", "LATENCY", "CERTIFICATE", "GUARDS", "ADDRESSES"];
    let shown = COLUMNS.len() - usize::from(all.iter().all(|status| status.way_in.is_empty()));
    let mut table = Table::new(&COLUMNS[..shown]);
    let problems: Vec<_> = all.iter().filter_map(|status| Some((status.route.clone(), status.why_closed()?))).collect();
    for RouteStatus { route, service, port, tasks, certificate, traffic, guards, removed_service, way_in, .. } in all {
        let guards = match &guards[..] {
            [] if removed_service.is_empty() => "-".into(),
            [] => "closed".into(),
            all => all.join(","),
        };
        let (service, port) = if service.is_empty() { ("-".into(), "-".into()) } else { (service, port.to_string()) };
        let [rate, failed, latency] = traffic.describe();
        let certificate = certificate.map_or("-".into(), |status| status.describe(SystemTime::now().into()));
        let cells = [
            route,
            service,
            port,
            tasks.to_string(),
            format!("{rate}/s"),
            failed,
            latency,
            certificate,
            guards,
            way_in,
        ];
        table.row(cells.into_iter().take(shown));
    }
    table.print_as(format.as_deref().map(Format::parse).transpose()?.as_ref())?;
    for (route, why) in problems {
        eprintln!("warning: {} answers 503: {}", printable(&route), printable(&why));
    }
    Ok(())
}

/// Names the paths that stay closed after these services were removed.
pub async fn print_closed(services: &[&str], client: &Client) {
    // The removal has succeeded, and a limited token cannot list routes.
    let all: Vec<RouteStatus> = client.get("/skep/routes").await.unwrap_or_default();
    for status in all.iter().filter(|status| services.contains(&status.removed_service.as_str())) {
        eprintln!("note: {} stays closed: {}", printable(&status.route), printable(&status.problem));
    }
}

pub async fn run(command: GatewayCommand, client: &Client) -> anyhow::Result<()> {
    let mut settings: GatewaySettings = client.get("/skep/gateway").await?;
    match command.action {
        Action::Inspect => println!("{}", serde_json::to_string_pretty(&settings)?),
        Action::Update(flags) => {
            flags.apply(&mut settings)?;
            client.post("/skep/gateway", &settings).await?;
        }
    }
    Ok(())
}

impl UpdateFlags {
    fn apply(self, settings: &mut GatewaySettings) -> anyhow::Result<()> {
        let network = |text: &String| {
            parse_network(text).with_context(|| format!("--trusted-proxy must look like 192.0.2.0/24, not {text:?}"))
        };
        let read = |file: String| match file.is_empty() {
            true => Ok(file),
            false => std::fs::read_to_string(&file).with_context(|| format!("reading {file}")),
        };
        let usual = |url: String| if url.is_empty() { GatewaySettings::default().acme_directory } else { url };
        set(&mut settings.domain, self.domain);
        set(&mut settings.http_port, self.http_port);
        set(&mut settings.https_port, self.https_port);
        set(&mut settings.nodes, repeated(self.nodes));
        set(
            &mut settings.trusted_proxies,
            repeated(self.trusted_proxy).map(|all| all.iter().map(network).collect()).transpose()?,
        );
        set(&mut settings.proxy_protocol, self.proxy_protocol);
        set(&mut settings.access_log, self.access_log);
        set(&mut settings.acme_directory, self.acme_directory.map(usual));
        set(&mut settings.acme_email, self.acme_email);
        set(&mut settings.acme_root, self.acme_root.map(read).transpose()?);
        set(&mut settings.acme_profile, self.acme_profile);
        settings.dns = self.dns.apply(settings.dns.take().unwrap_or_default())?;
        self.way_in.apply(settings)
    }
}

impl WayInFlags {
    fn apply(self, settings: &mut GatewaySettings) -> anyhow::Result<()> {
        let seconds = |text: String| match text.as_str() {
            "" => Ok(RecordSettings::default().ttl_seconds),
            _ => parse_typed_duration(&text)
                .and_then(|time| time.as_secs().try_into().ok())
                .with_context(|| format!("--dns-ttl must be a duration like 30s, not {text:?}")),
        };
        if self.dns_records.unwrap_or(settings.records.is_some() && settings.dns.is_some()) {
            let records = settings.records.get_or_insert_default();
            set(&mut records.ttl_seconds, self.dns_ttl.map(seconds).transpose()?);
            set(&mut records.private_addresses, self.dns_private_addresses);
        } else {
            let is_plain = self.dns_ttl.is_none() && self.dns_private_addresses.is_none();
            anyhow::ensure!(is_plain, "--dns-ttl and --dns-private-addresses need --dns-records");
            settings.records = None;
        }
        if let Some(text) = self.floating_address {
            let command = settings.floating.take().map(|earlier| earlier.command).unwrap_or_default();
            if !text.is_empty() {
                let address = text
                    .parse()
                    .with_context(|| format!("--floating-address must look like 192.0.2.9, not {text:?}"))?;
                settings.floating = Some(FloatingAddress { address, command });
            }
        }
        match &mut settings.floating {
            Some(floating) => set(&mut floating.command, self.floating_command),
            None => anyhow::ensure!(
                self.floating_command.is_none_or(|path| path.is_empty()),
                "--floating-command needs --floating-address"
            ),
        }
        Ok(())
    }
}

impl DnsFlags {
    /// `None` without any setting. An empty provider removes the others too.
    fn apply(self, mut dns: DnsSettings) -> anyhow::Result<Option<DnsSettings>> {
        if self.dns_provider.as_deref() == Some("") {
            dns = DnsSettings::default();
        }
        let seconds = |text: String| match text.as_str() {
            "" => Ok(DnsSettings::default().wait_seconds),
            _ => parse_typed_duration(&text)
                .and_then(|time| time.as_secs().try_into().ok())
                .with_context(|| format!("--dns-wait must be a duration like 90s, not {text:?}")),
        };
        let zones = self.dns_zone.iter().map(|zone| zone.trim_end_matches('.').to_ascii_lowercase());
        set(&mut dns.provider, self.dns_provider);
        set(&mut dns.secret, self.dns_secret);
        set(&mut dns.zones, repeated(zones.collect()));
        set(&mut dns.wait_seconds, self.dns_wait.map(seconds).transpose()?);
        set(&mut dns.all_hosts, self.dns_all_hosts);
        Ok(Some(dns).filter(|dns| *dns != DnsSettings::default()))
    }
}

fn set<T>(setting: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *setting = value;
    }
}

/// `None` if the flag is not given.
fn repeated(texts: Vec<String>) -> Option<Vec<String>> {
    (!texts.is_empty()).then(|| texts.into_iter().filter(|text| !text.is_empty()).collect())
}
