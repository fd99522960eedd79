use parking_lot::Mutex;
use skep_core::stacks::Draft;
use skep_core::world::World;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, ServiceId, ServiceSpec};

use super::*;
use crate::store::Change;

/// Wants a document `done/STACK/NAME` for each `wanted/STACK/NAME`, and reports in `failed/STACK/NAME`.
struct Copies;

fn put(resource: &str, of: &Document, text: &str) -> Action {
    let path = Document::path(resource, of.namespace(), of.name());
    let step = Step::Put(Draft::new(None, path, SecretData(text.to_owned().into())));
    Action { concerns: vec![of.id], ..step.into() }
}

fn lacking(state: &Arc<View>, stack: &str, resource: &str) -> Vec<Arc<Document>> {
    let mut wanted = state.documents(&format!("wanted/{stack}/"));
    wanted.retain(|document| state.document(&Document::path(resource, stack, document.name())).is_none());
    wanted
}

impl StackPlanner for Copies {
    fn fingerprints(&self, state: &Arc<View>) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        state.documents("wanted/").iter().for_each(|d| *counts.entry(d.namespace().to_owned()).or_default() += 1);
        counts
    }

    fn plan(&self, state: &Arc<View>, stack: &str, _: Timestamp) -> StackPlan {
        assert_ne!(stack, "defect");
        let actions = lacking(state, stack, "done").iter().map(|wanted| put("done", wanted, "")).collect();
        StackPlan { actions, ..StackPlan::default() }
    }

    fn report(&self, state: &Arc<View>, stack: &str, failures: &[Failure], _: Timestamp) -> Vec<Action> {
        let report = |wanted: &Arc<Document>| {
            let failure = failures.iter().find(|failure| failure.concerns(wanted.id))?;
            Some(put("failed", wanted, &failure.error.to_string()))
        };
        lacking(state, stack, "failed").iter().filter_map(report).collect()
    }
}

/// Refuses documents named `refused`, and never answers for those named `slow`.
struct Cluster(Mutex<World>);

#[async_trait]
impl Execute for Cluster {
    async fn execute(&self, action: Action) -> Result<(), ControlError> {
        let Step::Put(draft) = action.step else { panic!("{action:?}") };
        let document = draft.into_document(&mut rand::rng());
        match (document.resource(), document.name()) {
            ("done", "slow") => std::future::pending().await,
            ("done", "refused") => return Err(ControlError::Unsupported("this".into())),
            _ => drop(self.0.lock().propose(vec![crate::store::Group::of(Change::create(&document))])),
        }
        Ok(())
    }
}

#[async_trait]
impl PinImages for Copies {
    async fn pin(&self, _: &mut ServiceSpec, _: Option<ServiceId>, _: Resolve) {}
}

#[tokio::test]
async fn a_stack_that_is_slow_refused_or_defective_delays_no_other() {
    let cluster = Arc::new(Cluster(Mutex::new(World::new())));
    let store = crate::store::tests::publish(&mut cluster.0.lock());
    let want = async |path: &str| {
        let draft = Draft::new(None, format!("wanted/{path}"), SecretData::default());
        cluster.execute(Step::Put(draft).into()).await.unwrap();
    };
    let until = async |path: &str| {
        let (mut state, mut watch) = store.view_and_watch();
        while state.documents().named(path).is_none() {
            state = tokio::time::timeout(Duration::from_secs(30), watch.next()).await.expect(path).unwrap().0;
        }
    };
    // As a new leader finds them.
    for path in ["a/slow", "b/refused", "b/fine", "defect/any"] {
        want(path).await;
    }
    let parts = StackParts {
        planners: vec![Arc::new(Copies)],
        images: Arc::new(Copies),
        duties: None,
        migration: |_, _| Vec::new(),
    };
    let stop = CancellationToken::new();
    let running = tokio::spawn(run(
        parts,
        Arc::clone(&store),
        cluster.clone(),
        Arc::new(|| Timestamp(1)),
        Workers::Threads,
        stop.clone(),
    ));
    until("failed/b/refused").await;
    until("failed/defect/any").await;
    want("c/later").await;
    until("done/c/later").await;
    stop.cancel();
    running.await.unwrap();
    let state = store.view();
    let paths = |prefix| state.documents().named_with_prefix(prefix).map(|d| d.path.clone()).collect::<Vec<_>>();
    assert_eq!(paths("done/"), ["done/b/fine", "done/c/later"]);
    assert_eq!(paths("failed/"), ["failed/b/refused", "failed/defect/any"]);
}
