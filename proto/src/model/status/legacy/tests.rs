use super::*;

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
