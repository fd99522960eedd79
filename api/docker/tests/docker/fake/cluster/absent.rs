//! What lies outside the manager, and does not exist here: other hosts, registries, buckets, ACME and DNS providers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use async_trait::async_trait;
use skep_backend::authority::{Account, Authority, AuthorityError, Window};
use skep_backend::repositories::{Content, Repositories};
use skep_backend::way_in::{DnsError, ProbeError, Records, Update, WayInClient, Zone};
use skep_control::stacks::PinImages;
use skep_core::stacks::Resolve;
use skep_identity::{Dialer, Stream};
use skep_manager::rpc::Listener;
use skep_manager::rpc::tunnel::Tunnel;
use skep_proto::model::backup::RepositoryAccess;
use skep_proto::model::certificate::{CertificateRecord, PendingOrder};
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::repository::{Backup, Catalog, Confidential, Removal, Retention};
use skep_proto::model::{ServiceId, ServiceSpec};

const UNUSED: &str = "the Docker API has no backups and no gateway";

pub struct Absent;

#[async_trait]
impl Listener for Absent {
    async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        std::future::pending().await
    }
}

#[async_trait]
impl Dialer for Absent {
    async fn dial(&self, _: SocketAddr) -> io::Result<Box<dyn Stream>> {
        Err(io::ErrorKind::HostUnreachable.into())
    }
}

#[async_trait]
impl Tunnel for Absent {
    async fn dial(&self, _: u16) -> io::Result<Box<dyn Stream>> {
        Err(io::ErrorKind::HostUnreachable.into())
    }
}

#[async_trait]
impl PinImages for Absent {
    async fn pin(&self, _: &mut ServiceSpec, _: Option<ServiceId>, _: Resolve) {}
}

#[async_trait]
impl Repositories for Absent {
    async fn probe(&self, _: &RepositoryAccess) -> Result<(), String> {
        unreachable!("{UNUSED}")
    }
    async fn list(&self, _: &RepositoryAccess, _: &str) -> Result<Catalog, String> {
        unreachable!("{UNUSED}")
    }
    async fn store(
        &self,
        _: &RepositoryAccess,
        _: Content,
        _: Backup,
        _: Retention,
    ) -> Result<(Backup, Result<(), String>), String> {
        unreachable!("{UNUSED}")
    }
    async fn read(&self, _: &RepositoryAccess, _: &str) -> Result<Vec<u8>, String> {
        unreachable!("{UNUSED}")
    }
    async fn fetch(&self, _: &RepositoryAccess, _: &str, _: PathBuf) -> Result<(), String> {
        unreachable!("{UNUSED}")
    }
    async fn remove(&self, _: &RepositoryAccess, _: Removal) -> Result<(), String> {
        unreachable!("{UNUSED}")
    }
    async fn verify(&self, _: &RepositoryAccess) -> Result<(), String> {
        unreachable!("{UNUSED}")
    }
}

#[async_trait]
impl Authority for Absent {
    async fn register(&self, _: &GatewaySettings) -> Result<Confidential, AuthorityError> {
        unreachable!("{UNUSED}")
    }
    async fn order(&self, _: &Account<'_>, _: &str, _: &CertificateRecord) -> Result<PendingOrder, AuthorityError> {
        unreachable!("{UNUSED}")
    }
    async fn finish(&self, _: &Account<'_>, _: &str, _: &PendingOrder) -> Result<String, AuthorityError> {
        unreachable!("{UNUSED}")
    }
    async fn window(&self, _: &Account<'_>, _: &str) -> Result<Option<Window>, AuthorityError> {
        unreachable!("{UNUSED}")
    }
    async fn revoke(&self, _: &Account<'_>, _: &str) -> Result<(), AuthorityError> {
        unreachable!("{UNUSED}")
    }
    async fn look_up(&self, _: &str) -> Vec<IpAddr> {
        unreachable!("{UNUSED}")
    }
}

#[async_trait]
impl WayInClient for Absent {
    async fn probe(&self, _: IpAddr, _: &GatewaySettings) -> Result<(), ProbeError> {
        unreachable!("{UNUSED}")
    }
    async fn read(&self, _: &Zone<'_>, _: &str) -> Result<Records, DnsError> {
        unreachable!("{UNUSED}")
    }
    async fn write(&self, _: &Zone<'_>, _: &str, _: &Update) -> Result<(), DnsError> {
        unreachable!("{UNUSED}")
    }
}
