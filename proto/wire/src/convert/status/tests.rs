use skep_proto::text::MAX_STATUS_TEXT;

use super::*;

const BIND: &str = "invalid mount config for type \"bind\": bind source path does not exist: /srv/images";

fn without_codes(state: TaskState, message: &str, error: &str) -> wire::TaskStatus {
    wire::TaskStatus { state: state.to_wire(), message: message.into(), error: error.into(), ..Default::default() }
}

fn read(status: wire::TaskStatus) -> TaskStatus {
    status.try_into().unwrap()
}

#[test]
fn without_codes_a_reason_is_plain_text_and_a_pod_is_read_from_its_message() {
    let rejected = read(without_codes(TaskState::Rejected, "preparing", BIND));
    assert_eq!(rejected.reason, Some(Reason::other(BIND)));
    assert_eq!((rejected.description().as_ref(), rejected.pod.as_ref()), ("preparing", None));
    let running = read(without_codes(TaskState::Running, "not ready", ""));
    assert_eq!((running.reason, running.pod), (None, Some(TaskPhase::Unready.into())));
}

#[test]
fn the_sentences_are_sent_beside_the_codes() {
    let restarted = PodContainerStatus { restarts: 1, ..Default::default() };
    let status = TaskStatus {
        message: "started".into(),
        reason: Some(Reason::BindSourceMissing { path: "/srv/images".into() }),
        pod: Some(PodStatus { phase: TaskPhase::Unready, containers: vec![restarted] }),
        ..TaskStatus::new(TaskState::Running, Timestamp(0))
    };
    let sent = wire::TaskStatus { reason: None, pod: None, ..(&status).into() };
    assert_eq!(sent, without_codes(TaskState::Running, "not ready; restarts: 1", BIND));
}

#[test]
fn a_code_counts_before_the_sentence() {
    let reason = Reason::BindSourceMissing { path: "/srv/images".into() };
    let status = wire::TaskStatus { reason: Some((&reason).into()), ..without_codes(TaskState::Rejected, "", BIND) };
    assert_eq!(read(status).reason.as_ref(), Some(&reason));
    assert_eq!(decode_reason(&encode_code(Some(&reason)), BIND), Some(reason));
}

#[test]
fn a_code_of_a_later_release_leaves_its_sentence() {
    // Field 99, an empty message.
    let unknown = [0x9a, 0x06, 0x00];
    assert_eq!(decode_reason(&unknown, "too hot"), Some(Reason::other("too hot")));
    let status = wire::TaskStatus {
        reason: Some(wire::Reason::decode(&unknown[..]).unwrap()),
        pod: Some(wire::PodStatus { phase: 99, containers: Vec::new() }),
        ..without_codes(TaskState::Running, "resizing", "too hot")
    };
    let status = read(status);
    assert_eq!((status.reason, status.pod), (Some(Reason::other("too hot")), None));
}

#[test]
fn a_very_long_reason_is_clipped_and_keeps_its_code() {
    let reason = Some(Reason::BindSourceMissing { path: "/a".repeat(200_000) });
    let sent = wire::TaskStatus::from(&TaskStatus { reason, ..TaskStatus::new(TaskState::Rejected, Timestamp(0)) });
    // The text is in the sentence and in the code.
    assert!(sent.encoded_len() < 2 * MAX_STATUS_TEXT + 100);
    assert!(matches!(read(sent).reason, Some(Reason::BindSourceMissing { .. })));
}
