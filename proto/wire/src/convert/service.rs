//! Services.

use super::DecodeError;
use super::error::At;
use super::field::{Field, choice, message, record, required};
use crate::objects as wire;
use crate::objects::service_mode::{Global, GlobalJob, Mode, Replicated, ReplicatedJob};
use skep_proto::model::awaited_ports::Page;
use skep_proto::model::canary::Canary;
use skep_proto::model::kube::budget::Amount;
use skep_proto::model::kube::order::{Members, Order, Pace};
use skep_proto::model::pre_deploy::{Clearance, PreDeployRun, PreDeployStep};
use skep_proto::model::service::Decision;
use skep_proto::model::service::{
    Endpoint, EndpointMode, EndpointSpec, FailureAction, PreviousSpec, Protocol, PublishMode, ScheduledRuns,
    UpdateConfig, UpdateOrder, UpdateState, UpdateStatus, VirtualIp,
};
use skep_proto::model::service_storage::{RelativeMount, ServiceStorage};
use skep_proto::model::{Service, ServiceMode, ServiceSpec};

record!(Service {
    id,
    meta,
    spec,
    spec_version,
    previous,
    endpoint,
    update_status,
    pending_delete,
    runs,
    canary,
    decision,
    clearance
});
record!(Clearance { is_cleared, pre_deploy, has_completed });
record!(PreDeployRun { step, task, has_failed });
record!(PreDeployStep { command, args, image, user, dir, env, privileged });
record!(Canary { stable, began, step, since });
record!(Decision { at, text });
record!(ScheduledRuns { decided_at, last_at, iteration, succeeded_at });
record!(ServiceSpec { annotations, task, mode, update, rollback, endpoint, order, storage });
record!(ServiceStorage { volumes, anonymous, beside, nodes, home, relative });
record!(RelativeMount { target, path, import });
record!(Order { members, partition, deadline, failures, pace, is_in_mesh });
record!(Pace { surge, unavailable, min_ready, deadline, waits_out_failures });
choice!(Members { Ordered, Parallel });
record!(PreviousSpec { spec, spec_version });
record!(UpdateConfig {
    parallelism,
    delay,
    failure_action,
    monitor,
    max_failure_ratio,
    order,
    awaited_ports,
    awaited_pages
});
record!(Page { route, port, host, path, is_secure });
choice!(FailureAction { Pause, Continue, Rollback });
choice!(UpdateOrder { StopFirst, StartFirst });
record!(UpdateStatus { state, started_at, completed_at, message });
choice!(UpdateState { Updating, Paused, Completed, RollbackStarted, RollbackPaused, RollbackCompleted });
record!(EndpointSpec { mode, ports, redirects });
choice!(EndpointMode { Vip, DnsRoundRobin });
choice!(Protocol { Tcp, Udp, Sctp });
choice!(PublishMode { Ingress, Host });
record!(Endpoint { spec, ports, virtual_ips });
record!(VirtualIp { network, address });

impl From<&ServiceMode> for wire::ServiceMode {
    fn from(value: &ServiceMode) -> Self {
        let mode = match *value {
            ServiceMode::Replicated { replicas } => Mode::Replicated(Replicated { replicas }),
            ServiceMode::Global => Mode::Global(Global {}),
            ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
                Mode::ReplicatedJob(ReplicatedJob { max_concurrent, total_completions })
            }
            ServiceMode::GlobalJob => Mode::GlobalJob(GlobalJob {}),
        };
        Self { mode: Some(mode) }
    }
}

impl TryFrom<wire::ServiceMode> for ServiceMode {
    type Error = DecodeError;
    fn try_from(message: wire::ServiceMode) -> Result<Self, DecodeError> {
        Ok(match required(message.mode)? {
            Mode::Replicated(Replicated { replicas }) => Self::Replicated { replicas },
            Mode::Global(Global {}) => Self::Global,
            Mode::ReplicatedJob(ReplicatedJob { max_concurrent, total_completions }) => {
                Self::ReplicatedJob { max_concurrent, total_completions }
            }
            Mode::GlobalJob(GlobalJob {}) => Self::GlobalJob,
        })
    }
}

message!(ServiceMode);

impl From<&Amount> for wire::Amount {
    fn from(value: &Amount) -> Self {
        match *value {
            Amount::Pods(pods) => Self { pods, percent: None },
            Amount::Percent(share) => Self { pods: 0, percent: Some(share.into()) },
        }
    }
}

impl TryFrom<wire::Amount> for Amount {
    type Error = DecodeError;

    fn try_from(message: wire::Amount) -> Result<Self, DecodeError> {
        let share = message.percent.map(u8::from_wire).transpose().at("percent")?;
        Ok(share.map_or(Self::Pods(message.pods), Self::Percent))
    }
}
message!(Amount);
