//! Secrets and configs that nodes are sent.

use bytes::Bytes;
use skep_proto::model::container::SecretReference;
use skep_proto::model::secret::{SecretData, SecretSpec};

use super::*;
use crate::store::Change;

const S: FileId = FileId::Secret(SecretId(7));

fn content(text: &str) -> FileContent {
    FileContent { data: SecretData(Bytes::copy_from_slice(text.as_bytes())), template: false }
}

/// Service `id`, whose tasks use these secrets.
fn with_secrets(id: u128, secrets: &[u128]) -> Service {
    let mut with = service(id, &[], None);
    let refer = |id: &u128| SecretReference { id: SecretId(*id), name: format!("s{id}"), file: None };
    let container = ContainerSpec { secrets: secrets.iter().map(refer).collect(), ..ContainerSpec::default() };
    with.spec.task.containers = vec![container];
    with
}

fn put_file(log: &Log, id: u128, content: FileContent) {
    let spec = SecretSpec { annotations: named(&format!("s{id}")), data: content.data, driver: None, templating: None };
    log.commit(Change::create(&Secret { id: SecretId(id), meta: Meta::default(), spec }));
}

#[tokio::test(start_paused = true)]
async fn a_node_has_a_secret_from_the_first_task_that_uses_it_to_the_last() {
    let w = World::new().await;
    put_file(&w.log, 7, content("hush"));
    w.log.put_service(with_secrets(5, &[7]));
    let mut one = w.agent(1).await;
    let mut state = AgentState::default();
    state.apply(&one.set().await);
    assert!(state.files.is_empty());
    for slot in [1, 2] {
        w.log.add_task(task(slot, 5, 1, &[]));
        state.apply(&one.set().await);
        assert_eq!(state.files, [(S, Some(content("hush")))].into());
    }
    w.log.set_state(task_id(1), TaskState::Failed);
    state.apply(&one.set().await);
    assert_eq!(state.files.len(), 1);
    w.log.set_desired(task_id(2), TaskState::Shutdown);
    state.apply(&one.set().await);
    assert!(state.files.is_empty() && state.tasks.len() == 2, "{state:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_tasks_do_not_use_a_secret_is_never_sent_it() {
    let w = World::new().await;
    put_file(&w.log, 7, content("hush"));
    w.log.put_service(with_secrets(5, &[7]));
    w.log.put_service(with_secrets(6, &[]));
    let mut one = w.agent(1).await;
    let mut two = w.agent(2).await;
    let mut state_one = AgentState::default();
    let mut state_two = AgentState::default();
    w.log.add_task(task(1, 5, 1, &[]));
    w.log.add_task(task(2, 6, 2, &[]));
    while state_one.files.is_empty() || state_one.tasks.is_empty() {
        state_one.apply(&one.set().await);
    }
    // Check every set of the other node, up to one that is sent after all earlier changes.
    w.log.add_task(task(3, 6, 2, &[]));
    while state_two.tasks.len() < 2 {
        let set = two.set().await;
        assert!(!set.changes.iter().any(|c| matches!(c, AssignmentChange::PutFile(_))), "{set:?}");
        state_two.apply(&set);
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_secret_is_sent_as_removed() {
    let w = World::new().await;
    put_file(&w.log, 7, content("hush"));
    w.log.put_service(with_secrets(5, &[7]));
    w.log.add_task(task(1, 5, 1, &[]));
    // The task keeps the spec that names the secret.
    w.log.put_service(with_secrets(5, &[]));
    w.log.commit(Change::delete(&**w.log.view().secrets().get(SecretId(7)).unwrap()));
    let mut one = w.agent(1).await;
    let mut state = AgentState::default();
    state.apply(&one.set().await);
    assert_eq!(state.files, [(S, None)].into());
}

#[tokio::test(start_paused = true)]
async fn much_content_is_split_into_several_sets_after_the_complete_one() {
    let w = World::new().await;
    let ids: Vec<u128> = (1..=40).collect();
    let large = "x".repeat(500_000);
    ids.iter().for_each(|id| put_file(&w.log, *id, content(&large)));
    w.log.put_service(with_secrets(5, &ids));
    w.log.add_task(task(1, 5, 1, &[]));
    let mut one = w.agent(1).await;
    let mut state = AgentState::default();
    let mut sets = 0;
    while state.files.len() < ids.len() {
        let set = one.set().await;
        assert_eq!(set.complete, sets == 0);
        state.apply(&set);
        sets += 1;
    }
    assert!(sets > 1, "20 MB were sent in one set");
}
