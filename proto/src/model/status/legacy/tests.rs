//! The sentences are those of release 0.3.0.

use super::*;

fn counts(counts: &[(Filter, u64)]) -> Rejections {
    let count = |&(filter, nodes): &(Filter, u64)| FilterCount { filter, nodes, drivers: Vec::new() };
    Rejections { counts: counts.iter().map(count).collect() }
}

#[track_caller]
fn reads(text: &str, expected: Reason) {
    assert_eq!(expected.to_string(), text);
    assert_eq!(reason(text), Some(expected));
}

#[test]
fn a_path_or_a_name_does_not_make_an_error_one_of_an_image() {
    reads(
        "invalid mount config for type \"bind\": bind source path does not exist: /srv/images",
        Reason::BindSourceMissing { path: "/srv/images".into() },
    );
    for text in ["network registry not found", "secret pull-token does not exist any more", "no OOMKilled image"] {
        reads(text, Reason::other(text));
    }
    for text in [
        "No such image: web:1",
        "manifest for cache:8 not found: manifest unknown: manifest unknown",
        "pull access denied for x, repository does not exist or may require 'docker login': denied",
        "Get \"http://localhost:5999/v2/\": Connection refused",
    ] {
        reads(text, Reason::ImageUnavailable { image: String::new(), detail: text.into() });
    }
    assert_eq!(reason(""), None);
}

#[test]
fn the_failures_of_a_node_are_read() {
    let exited = |exit_code, is_out_of_memory, detail: &str| Reason::Exited {
        exit_code,
        is_out_of_memory,
        detail: detail.into(),
    };
    reads("task: non-zero exit (3)", exited(3, false, ""));
    reads("task: non-zero exit (137): OOMKilled", exited(137, true, "OOMKilled"));
    reads("task: non-zero exit (1): container OOMKilled ended", exited(1, false, "container OOMKilled ended"));
    reads("OOMKilled", exited(0, true, "OOMKilled"));
    reads("task: unhealthy container", Reason::Unhealthy { is_out_of_memory: false, detail: String::new() });
    for (detail, exit_code) in [("exec: \"no\": executable file not found in $PATH", 127), ("permission denied", 126)] {
        reads(
            &format!("starting container failed: {detail}"),
            Reason::StartFailed { exit_code, detail: detail.into() },
        );
    }
    reads("secret \"images\" not found", Reason::DataMissing { is_secret: true, name: "images".into(), key: None });
    reads(
        "couldn't find key A in configmap \"b\"",
        Reason::DataMissing { is_secret: false, name: "b".into(), key: Some("A".into()) },
    );
    reads("container has runAsNonRoot and image will run as root", Reason::RunsAsRoot { user_name: None });
    reads(
        "container has runAsNonRoot and image has non-numeric user (www), cannot verify user is non-root",
        Reason::RunsAsRoot { user_name: Some("www".into()) },
    );
    reads(
        "the volume images is missing on this node, and is not created again without its data",
        Reason::VolumeMissing { volume: "images".into() },
    );
}

#[test]
fn the_counts_of_the_scheduler_are_read() {
    reads("no suitable node", Reason::NoSuitableNode { rejections: Rejections::default() });
    let mut rejections = counts(&[
        (Filter::Resources, 12),
        (Filter::Plugins, 2),
        (Filter::Ready, 1),
        (Filter::Device, 1),
        (Filter::MaxReplicas, 0),
    ]);
    let driver = |kind: &str, name: &str| MissingDriver { kind: kind.into(), name: name.into() };
    rejections.counts[1].drivers = vec![driver("log", "loki"), driver("volume", "ceph")];
    reads(
        "no suitable node (insufficient resources on 12 nodes; missing log driver loki or volume driver ceph on 2 \
         nodes; 1 node not available for new tasks; 1 node does not allow devices in tasks; max replicas per node \
         limit exceed)",
        Reason::NoSuitableNode { rejections },
    );
    reads(
        "the disruption budget db needs 3 healthy pods and has 2",
        Reason::DisruptionBudget { budget: "db".into(), desired: 3, healthy: 2 },
    );
}

#[test]
fn the_sentences_about_volumes_are_read() {
    let (volume, w1) = (|| "data".to_owned(), || "w1".to_owned());
    let several = NodeNames { names: vec![w1(), "w2".into()], has_more: true };
    let unsuitable = |move_failure: Option<&str>| VolumeProblem::NodesUnsuitable {
        nodes: NodeNames::one("w1"),
        rejections: counts(&[(Filter::Disk, 1)]),
        move_failure: move_failure.map(Into::into),
    };
    for (text, problem) in [
        ("is on node w1: no suitable node (disk full on 1 node)", unsuitable(None)),
        ("is on node w1: no suitable node (disk full on 1 node), and it was not moved: a: b", unsuitable(Some("a: b"))),
        ("is on node w1, which was removed from the cluster", VolumeProblem::NodeRemoved { node: w1() }),
        ("was on node w1, which no longer has it", VolumeProblem::Lost { node: w1() }),
        ("is not on node w1: no backup", VolumeProblem::RecoveryFailed { node: w1(), detail: "no backup".into() }),
        (
            "has copies on nodes w1, w2 and others, and which one is current is unknown",
            VolumeProblem::Ambiguous { nodes: several },
        ),
        (
            "is on node w1, but the volume logs is on node w2",
            VolumeProblem::Split {
                nodes: NodeNames::one("w1"),
                other_volume: "logs".into(),
                other_nodes: NodeNames::one("w2"),
            },
        ),
    ] {
        let problem = Box::new(problem);
        let text = format!("the volume data {text}; `skep volume use data NODE` chooses another copy");
        reads(&text, Reason::VolumeUnavailable { volume: volume(), problem: problem.clone(), is_pinned: true });
        let label = crate::labels::VOLUME_POLICY_LABEL;
        let text = format!("{text}; the label {label}=empty lets the service start elsewhere without its data");
        reads(&text, Reason::VolumeUnavailable { volume: volume(), problem, is_pinned: false });
    }
    let moving = |to: Option<&str>| Reason::VolumeMoving { volume: volume(), from: w1(), to: to.map(Into::into) };
    reads("the volume data is moving from node w1", moving(None));
    reads("the volume data is moving from node w1 to node w2", moving(Some("w2")));
    reads("the volume data is moving to a standby", Reason::VolumeRecovering { volume: volume(), is_failover: true });
    reads("the volume data is being restored", Reason::VolumeRecovering { volume: volume(), is_failover: false });
    reads(
        "the volume data is on node w1, which went down during its move",
        Reason::VolumeMoveInterrupted { volume: volume(), node: w1() },
    );
}

#[test]
fn the_message_of_a_pod_is_read() {
    let message = "waiting for a restart; restarts: 0 2; ends: 1,137,5,9,oom";
    let run =
        ContainerRun { exit_code: 137, is_out_of_memory: true, started_at: Timestamp(5), finished_at: Timestamp(9) };
    let second = PodContainerStatus { restarts: 2, last_run: Some(run), ..Default::default() };
    let status = PodStatus { phase: TaskPhase::BackingOff, containers: vec![PodContainerStatus::default(), second] };
    assert_eq!((status.to_string().as_str(), pod_status(message)), (message, Some(status.clone())));
    let first_end = "waiting for a restart; ends: 1,-1,5,9";
    assert_eq!(pod_status(first_end).unwrap().to_string(), first_end);
    for message in ["ready", "ready; ends: what", "ready; ends: 4000000000,1,2,3"] {
        assert_eq!(pod_status(message), Some(TaskPhase::Ready.into()));
    }
    for message in ["", "started", "ready; restarts: many", "ready!"] {
        assert_eq!(pod_status(message), None);
    }
}
