//! The gateway's orders, and measurements.

use super::DecodeError;
use super::error::At;
use super::field::{Field, message, record, required};
use crate::gateway as wire;
use crate::gateway::gateway_change::Change;
use skep_proto::model::gateway::{
    CanaryShare, GatewayChange, HostCertificate, NodeGateway, RouteBackend, RouteBackends, RoutedService,
};
use skep_proto::model::route::RouteAddress;
use skep_proto::model::traffic::{Counts, RouteTraffic, RouteUsage, SlowPath, Tally, TaskUsage, Usage};

record!(NodeGateway { http_port, https_port, trusted_proxies, proxy_protocol, access_log, is_drained, floating });
record!(RoutedService { id, name, labels, secrets, canary, concurrency, earlier_ports, reserved, backends });
record!(RouteBackends { route, port, members });
record!(RouteBackend { task, address });
record!(RouteAddress { host, path, is_exact });
record!(CanaryShare { began, percent });
record!(HostCertificate { host, pem, thumbprint, digest });
record!(Usage { routes, tasks });
record!(RouteUsage { service, route, counts, span, busy, in_flight, held, streams, stable, canary, release });
record!(Tally { requests, failures });
record!(Counts { responses, latencies, latency_micros, retries, bytes, slowest });
record!(SlowPath { path, millis });
record!(TaskUsage { task, cpu, memory });
record!(RouteTraffic { total, recent, recent_millis, in_flight, held });

impl From<&GatewayChange> for wire::GatewayChange {
    fn from(value: &GatewayChange) -> Self {
        let change = match value {
            GatewayChange::Set(settings) => Change::Set(settings.to_wire()),
            GatewayChange::Unset => Change::Unset(true),
            GatewayChange::PutService(service) => Change::PutService(service.to_wire()),
            GatewayChange::RemoveService(id) => Change::RemoveService(id.to_wire()),
            GatewayChange::PutCertificate(certificate) => Change::PutCertificate(certificate.to_wire()),
            GatewayChange::RemoveCertificate(host) => Change::RemoveCertificate(host.clone()),
            GatewayChange::Measure(id) => Change::Measure(id.to_wire()),
            GatewayChange::StopMeasuring(id) => Change::StopMeasuring(id.to_wire()),
        };
        Self { change: Some(change) }
    }
}

impl TryFrom<wire::GatewayChange> for GatewayChange {
    type Error = DecodeError;

    fn try_from(message: wire::GatewayChange) -> Result<Self, DecodeError> {
        Ok(match required(message.change)? {
            Change::Set(settings) => Self::Set(Field::from_wire(settings).at("set")?),
            Change::Unset(_) => Self::Unset,
            Change::PutService(service) => Self::PutService(Field::from_wire(service).at("put_service")?),
            Change::RemoveService(id) => Self::RemoveService(Field::from_wire(id).at("remove_service")?),
            Change::PutCertificate(one) => Self::PutCertificate(Field::from_wire(one).at("put_certificate")?),
            Change::RemoveCertificate(host) => {
                Self::RemoveCertificate(Field::from_wire(host).at("remove_certificate")?)
            }
            Change::Measure(id) => Self::Measure(Field::from_wire(id).at("measure")?),
            Change::StopMeasuring(id) => Self::StopMeasuring(Field::from_wire(id).at("stop_measuring")?),
        })
    }
}

message!(GatewayChange);
