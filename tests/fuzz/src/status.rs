//! The sentences in the task statuses of earlier releases.

use skep_proto::model::status::legacy;

pub fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    assert_eq!(legacy::reason(&text).map(|reason| reason.to_string()).unwrap_or_default(), text);
    if let Some(pod) = legacy::pod_status(&text) {
        assert_eq!(legacy::pod_status(&pod.to_string()).map(|again| again.phase), Some(pod.phase));
    }
    assert!(text.contains(legacy::without_runtime_steps(&text)));
}

pub fn seeds() -> Vec<Vec<u8>> {
    [
        "waiting for a restart; restarts: 0 2; ends: 1,137,5,9,oom",
        "task: non-zero exit (137): OOMKilled",
        "starting container failed: unable to start container process: exec: \"a\": permission denied: unknown",
        "couldn't find key A in configmap \"b\"",
        "the disruption budget db needs 3 healthy pods and has 2",
        "no suitable node (missing log driver a or volume driver b on 2 nodes; 1 node not available for new tasks)",
        "the volume a is on nodes b, c and others: no suitable node (disk full on 1 node), and it was not moved: d; \
         `skep volume use a NODE` chooses another copy",
        "the volume a is moving from node b to node c",
    ]
    .map(Vec::from)
    .into()
}
