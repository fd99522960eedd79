//! Requests about routes, the gateway and canaries.

use async_trait::async_trait;
use skep_control::gateway::Routes;
use skep_core::gateway;
use skep_proto::ControlError;
use skep_proto::model::certificate::Renewal;
use skep_proto::model::document::Kind;
use skep_proto::model::gateway::{GatewaySettings, RouteStatus};
use skep_proto::model::service::Decision;
use skep_proto::model::{Service, canary};

use super::{Control, services};
use crate::gateway::way_in;
use crate::store::Change;

/// For the leader's counts. Pages and metrics wait for them.
const TRAFFIC_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

#[async_trait]
impl Routes for Control {
    async fn routes(&self) -> Result<Vec<RouteStatus>, ControlError> {
        let state = self.parts.store.view();
        if !state.needs_gateway() {
            return Ok(gateway::status::routes(&state, Default::default()));
        }
        let traffic = tokio::time::timeout(TRAFFIC_TIMEOUT, self.parts.vitals.traffic()).await.unwrap_or_default();
        Ok(gateway::status::routes(&state, traffic))
    }

    async fn remove_route(&self, address: &str) -> Result<(), ControlError> {
        self.change_latest(|state| skep_core::admission::routes::open(address, state).map(Some)).await
    }

    async fn renew_certificates(&self, Renewal { mut hosts, revoke }: Renewal) -> Result<Vec<String>, ControlError> {
        let state = self.read().await?;
        if hosts.is_empty() {
            let records = state.documents().named_with_prefix(Kind::Certificate.resource());
            hosts.extend(records.map(|record| record.name().to_owned()));
        }
        let hasten = |state: &crate::store::State, host: &str| {
            gateway::renewal::hasten(state, &host.to_ascii_lowercase(), revoke)
                .map_err(ControlError::failed_precondition)
        };
        // A misspelt host changes none of the others.
        hosts.iter().try_for_each(|host| hasten(&state, host).map(drop))?;
        for host in &hosts {
            self.change_latest(|state| Ok(Some(Change::update(&hasten(state, host)?)))).await?;
        }
        Ok(hosts)
    }

    async fn retry_certificate(&self, host: &str) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let retried = gateway::renewal::retry(state, &host.to_ascii_lowercase());
            Ok(Some(Change::update(&retried.map_err(ControlError::failed_precondition)?)))
        })
        .await
    }

    async fn adopt_host(&self, host: &str) -> Result<(), ControlError> {
        let host = host.to_ascii_lowercase();
        self.change_latest(|state| {
            let adopted = way_in::records::adopt(state, &host).map_err(ControlError::FailedPrecondition)?;
            Ok(Some(way_in::put(state, Kind::HostRecords.path("", &host), &adopted)))
        })
        .await
    }

    async fn set_gateway(&self, settings: GatewaySettings) -> Result<(), ControlError> {
        self.change_latest(|state| {
            gateway::check_settings(&settings, state).map_err(ControlError::invalid_argument)?;
            let mut cluster = (**state.cluster().ok_or(ControlError::NotInSwarm)?).clone();
            cluster.gateway = Some(settings.clone());
            Ok(Some(Change::update(&cluster)))
        })
        .await
    }

    async fn promote_service(&self, reference: &str) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let service = services::find(state, reference)?;
            let name = &service.spec.annotations.name;
            let idle = || ControlError::FailedPrecondition(format!("service {name} has no canary in progress"));
            let text = format!("the canary was promoted at {} %", canary::share(&service).ok_or_else(idle)?);
            let decision = Some(Decision { at: state.now(), text });
            Ok(Some(Change::update(&Service { canary: None, decision, ..(*service).clone() })))
        })
        .await
    }
}
