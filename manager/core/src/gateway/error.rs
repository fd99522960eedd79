//! Why routes or the gateway's settings are refused.

use std::net::IpAddr;

use skep_proto::model::constraint::ParseConstraintError;
use skep_proto::model::dns_provider::DnsProviderError;
use skep_proto::model::gateway::explain_missing_dns;
use skep_proto::model::route::RouteError;

use super::SecretError;
use super::dns::MAX_ZONES;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GatewayError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Constraint(#[from] ParseConstraintError),
    #[error(transparent)]
    Provider(#[from] DnsProviderError),
    #[error("routes need the routing mesh, whose ingress network was removed: create one")]
    NoIngress,
    #[error("{}", explain_missing_dns(.host))]
    NoDns { host: String },
    #[error("the gateway needs two different ports from 1 to 65535")]
    Ports,
    #[error("only trusted proxies may use the PROXY protocol: name them with --trusted-proxy")]
    NoTrustedProxy,
    #[error("at most 1000 constraints and proxies are allowed")]
    TooMany,
    #[error("the ACME directory is an https URL")]
    AcmeDirectory,
    #[error("the e-mail address is like ops@example.com")]
    AcmeEmail,
    #[error("the ACME profile is one word, like tlsserver")]
    AcmeProfile,
    #[error("the ACME root is a certificate in the format PEM")]
    AcmeRoot,
    #[error("--domain is a name in lower case like apps.example.com, not {domain:?}")]
    Domain { domain: String },
    #[error("DNS-01 needs 1 to {MAX_ZONES} zones like example.com: name them with --dns-zone")]
    DnsZones,
    #[error("the wait for a DNS record is at most 1h")]
    DnsWait,
    #[error("{0}: name one with --dns-secret")]
    DnsSecret(DnsProviderError),
    #[error("--dns-records needs --dns-provider and --dns-zone")]
    RecordsWithoutDns,
    #[error("--dns-ttl is from 1s to 1h")]
    DnsTtl,
    #[error("{address} cannot be a floating address: choose a free one of the nodes' network")]
    NotUnicast { address: IpAddr },
    #[error("{address} is the address of node {node}: choose a free one")]
    AddressOfNode { address: IpAddr, node: String },
    #[error("--floating-command is the absolute path of a program on each node")]
    FloatingCommand,
}
