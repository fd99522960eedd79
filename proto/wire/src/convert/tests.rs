use proptest::prelude::*;
use prost::Message as _;

use super::strategies::Arb;
use super::*;
use skep_proto::model::session::{AssignmentChange, Assignments, ManagerMessage};
use skep_proto::model::{Annotations, Meta, SecretId, ServiceId, ServiceMode, TaskId, TaskState};

macro_rules! round_trips {
    ($($test:ident: $type:ty;)+) => {
        proptest! {
            #![proptest_config(ProptestConfig::with_cases(64))]
            $(
                #[test]
                fn $test(value in <$type>::arb()) {
                    let bytes = encode(&value);
                    prop_assert_eq!(decode::<$type>(&bytes).unwrap(), value);
                }
            )+
        }

        proptest! {
            #[test]
            fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
                $(let _ = decode::<$type>(&bytes);)+
            }
        }
    };
}

round_trips! {
    a_service_round_trips: Service;
    a_service_spec_round_trips: ServiceSpec;
    a_task_spec_round_trips: TaskSpec;
    a_node_round_trips: Node;
    a_node_description_round_trips: NodeDescription;
    a_network_round_trips: Network;
    a_cluster_round_trips: Cluster;
    a_secret_round_trips: Secret;
    a_config_round_trips: Config;
    a_document_round_trips: Document;
    an_agents_message_round_trips: AgentMessage;
    an_assigned_spec_round_trips: AssignedSpec;
    an_assigned_task_round_trips: AssignedTask;
    a_status_report_round_trips: StatusReport;
    a_reason_round_trips: Reason;
    a_manager_round_trips: ManagerPeer;
    a_peer_round_trips: Peer;
    an_overlay_network_round_trips: OverlayNetwork;
    a_service_view_round_trips: ServiceView;
    an_endpoint_view_round_trips: EndpointView;
}

/// Encodes and decodes a manager's message.
fn round_trip(message: &ManagerMessage) -> ManagerMessage {
    let mut assembler = Assembler::default();
    let mut whole: Vec<_> = into_messages(message)
        .iter()
        .map(|part| session_wire::ManagerMessage::decode(&part.encode_to_vec()[..]).unwrap())
        .filter_map(|part| assembler.push(part).unwrap())
        .collect();
    assert_eq!(whole.len(), 1);
    whole.remove(0)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_managers_message_round_trips(message in ManagerMessage::arb()) {
        prop_assert_eq!(round_trip(&message), message);
    }

    /// Damaging a valid message tests more of the validation than random bytes do.
    #[test]
    fn a_damaged_service_never_panics(value in Service::arb(), at: prop::sample::Index, byte: u8) {
        let mut bytes = encode(&value).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let _ = decode::<Service>(&bytes);
    }

    #[test]
    fn arbitrary_messages_of_a_manager_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(message) = session_wire::ManagerMessage::decode(&bytes[..]) {
            let _ = Assembler::default().push(message);
        }
    }
}

fn large_set() -> ManagerMessage {
    use skep_proto::model::session::Position;
    let changes = (0..200_000).map(|id| AssignmentChange::RemoveTask(TaskId(id))).collect();
    let positions = |count| (0..count).map(|id| Position { service: ServiceId(id), digest: 7 }).collect();
    let kept = positions(300);
    let positions = positions(70_000);
    ManagerMessage::Assignments(Assignments { index: 7, complete: true, changes, prune_specs: false, positions, kept })
}

#[test]
fn a_large_set_is_split_into_bounded_parts_and_joined() {
    let message = large_set();
    let parts = into_messages(&message);
    assert!(parts.len() > 1);
    assert!(parts.iter().all(|part| part.encoded_len() <= PART_BYTES * 3));
    assert_eq!(round_trip(&message), message);
}

#[test]
fn another_message_between_two_parts_is_refused() {
    let mut assembler = Assembler::default();
    assert_eq!(assembler.push(into_messages(&large_set()).remove(0)), Ok(None));
    let redirect = into_messages(&ManagerMessage::Redirect { to: None }).remove(0);
    assert_eq!(
        assembler.push(redirect).unwrap_err().to_string(),
        "assignments: the parts of an assignment set are not consecutive"
    );
}

fn service() -> objects::Service {
    let service = Service {
        id: ServiceId(1),
        meta: Meta::default(),
        spec: ServiceSpec {
            annotations: Annotations::default(),
            task: TaskSpec { containers: vec![Default::default()], ..TaskSpec::default() },
            mode: ServiceMode::Global,
            update: None,
            rollback: None,
            endpoint: None,
            order: None,
            storage: None,
        },
        spec_version: 1,
        previous: None,
        endpoint: Default::default(),
        update_status: None,
        pending_delete: false,
        canary: None,
        decision: None,
        clearance: None,
        runs: None,
    };
    (&service).into()
}

fn refusal(damage: impl FnOnce(&mut objects::Service)) -> String {
    let mut message = service();
    damage(&mut message);
    Service::try_from(message).unwrap_err().to_string()
}

#[test]
fn an_error_names_the_path_and_the_reason() {
    fn container(service: &mut objects::Service) -> &mut objects::ContainerSpec {
        &mut service.spec.as_mut().unwrap().task.as_mut().unwrap().containers[0]
    }
    assert_eq!(refusal(|s| s.spec = None), "spec: is missing");
    assert_eq!(refusal(|s| s.id = Bytes::from_static(b"short")), "id: has 5 bytes instead of 16");
    assert_eq!(
        refusal(|s| s.spec.as_mut().unwrap().mode = Some(objects::ServiceMode { mode: None })),
        "spec.mode: is missing"
    );
    assert_eq!(
        refusal(|s| container(s).mounts = vec![objects::Mount { kind: 9, ..Default::default() }]),
        "spec.task.containers[0].mounts[0].kind: this release does not support the value 9 of MountKind"
    );
    assert_eq!(
        refusal(|s| container(s).stop_grace = Some(objects::Duration { seconds: 1, nanos: 1_000_000_000 })),
        "spec.task.containers[0].stop_grace.nanos: 1000000000 is not between 0 and 999999999"
    );
    assert_eq!(
        refusal(|s| container(s).image = "x".repeat(300_000)),
        "spec.task.containers[0].image: has 300000 bytes, the limit is 262144"
    );
    assert_eq!(
        refusal(|s| s.endpoint.as_mut().unwrap().ports =
            vec![objects::PortConfig { target: 70_000, protocol: 1, mode: 1, ..Default::default() }]),
        "endpoint.ports[0].target: 70000 is not between 0 and 65535"
    );
}

#[test]
fn a_failure_ratio_of_nan_is_refused() {
    let update = objects::UpdateConfig {
        delay: Some(Default::default()),
        monitor: Some(Default::default()),
        failure_action: 1,
        order: 1,
        max_failure_ratio: f32::NAN,
        ..Default::default()
    };
    assert_eq!(
        refusal(|s| s.spec.as_mut().unwrap().update = Some(update)),
        "spec.update.max_failure_ratio: NaN is not a share between 0 and 1"
    );
}

#[test]
fn too_many_bytes_are_refused_before_parsing() {
    let error = decode::<Secret>(&vec![0; Secret::MAX_BYTES + 1]).unwrap_err();
    assert_eq!(error, DecodeError::TooLarge { kind: "secret", bytes: 1_048_577, limit: 1_048_576 });
}

#[test]
fn debug_output_of_messages_contains_no_secrets() {
    let secret = Secret {
        id: SecretId(1),
        meta: Meta::default(),
        spec: skep_proto::model::SecretSpec {
            data: skep_proto::model::secret::SecretData(Bytes::from_static(b"hunter2")),
            ..Default::default()
        },
    };
    let message = objects::Secret::from(&secret);
    assert!(format!("{message:?}").contains("SecretData(…)"), "{message:?}");
}

/// The numbers are stored on disk, so they must never change. They follow the order of the states.
#[test]
fn the_numbers_of_task_states_are_stable() {
    for (number, state) in (1..).zip(TaskState::ALL) {
        assert_eq!(field::Field::<i32>::to_wire(&state), number);
    }
}
