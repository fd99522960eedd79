//! Image builds on a real kernel, as APIs request them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use skep_backend::BoxDuplex;
use skep_backend::build::{
    BuildClient, BuildError, BuildErrorKind, BuildEvent, BuildEvents, BuildRequest, BuildStep, Builder, Built,
    ClientFiles, Context, NoCache, PruneCache, Question, Selection, StepOptions,
};
use skep_backend::engine::Engine;
use skep_containers::networks::attachments::NoCluster;
use skep_containers::{EngineParts, NodeEngine, NodeFacts};
use skep_proto::model::container::RegistryAuth;
use skep_test_support::eventually_async;
use skep_test_support::programs::busybox_archive;

use crate::support::{NoPeers, Parts, now};

/// A client with a few files, one secret and an SSH agent.
pub struct Client {
    files: BTreeMap<&'static str, String>,
    transfers: AtomicUsize,
}

#[async_trait]
impl ClientFiles for Client {
    async fn read(&self, path: &str, _limit: usize) -> Result<Option<Bytes>, BuildError> {
        Ok(self.files.get(path).map(|text| text.clone().into()))
    }

    async fn copy(
        &self,
        selected: &Selection,
        into: &Path,
        received: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<(), BuildError> {
        self.transfers.fetch_add(1, Ordering::Relaxed);
        let is_wanted = |path: &&&str| {
            selected.include.is_empty()
                || selected.include.iter().any(|i| path.starts_with(i.split('*').next().unwrap()))
        };
        for path in self.files.keys().filter(is_wanted) {
            let target = into.join(path);
            std::fs::create_dir_all(target.parent().unwrap()).unwrap();
            std::fs::write(target, &self.files[path]).unwrap();
        }
        received(7);
        Ok(())
    }
}

#[async_trait]
impl BuildClient for Client {
    async fn secret(&self, id: &str) -> Result<Option<Bytes>, BuildError> {
        Ok((id == "token").then(|| "s3cret".into()))
    }

    async fn ssh_agent(&self, id: &str) -> Result<Option<BoxDuplex>, BuildError> {
        Ok((id == "default").then(|| Box::new(tokio::io::duplex(64).0) as BoxDuplex))
    }

    async fn credentials(&self, _registry: &str) -> Result<Option<RegistryAuth>, BuildError> {
        Ok(None)
    }
}

pub struct Node {
    pub engine: NodeEngine,
    pub builder: Arc<dyn Builder>,
    pub parts: Parts,
}

/// The result with the steps and the output.
type Outcome = (Result<Built, BuildError>, Vec<BuildStep>, String);

impl Node {
    pub async fn new() -> Self {
        let parts = Parts::new().await;
        let root = parts.dir.path().to_owned();
        let engine = NodeEngine::open(EngineParts {
            runner: parts.runner.clone(),
            cluster: Arc::new(NoCluster),
            peers: Arc::new(NoPeers),
            facts: NodeFacts { name: "node1".into(), root, ..NodeFacts::default() },
            clock: Arc::new(now),
        });
        let engine = engine.await.unwrap();
        let tar = Bytes::from(busybox_archive(&parts.dir.path().join("busybox")));
        let upload = futures_util::stream::iter([Ok(tar)]).boxed();
        engine.import(upload, Some("box".into()), Vec::new(), String::new(), None).await.unwrap();
        let builder = engine.builder().unwrap();
        Self { engine, builder, parts }
    }

    pub async fn build(&self, client: &Arc<Client>) -> Outcome {
        self.solve(request(client)).await
    }

    pub async fn solve(&self, request: BuildRequest) -> Outcome {
        let received = Arc::<Mutex<Vec<BuildEvent>>>::default();
        let taken = received.clone();
        let events = BuildEvents::new(move |event| taken.lock().push(event));
        let built = self.builder.build(request, events).await;
        let mut steps = BTreeMap::new();
        let mut output = Vec::new();
        for event in std::mem::take(&mut *received.lock()) {
            match event {
                BuildEvent::Step(step) => drop(steps.insert(step.id, step)),
                BuildEvent::Log { data, .. } => output.extend_from_slice(&data),
                BuildEvent::Progress(_) | BuildEvent::Warning(_) => {}
            }
        }
        (built, steps.into_values().collect(), String::from_utf8(output).unwrap())
    }

    /// Names of files in the result that the base image does not have.
    async fn files(&self, built: &Built) -> Vec<String> {
        let archive = self.builder.read_files(built).await.unwrap();
        let bytes: Vec<Bytes> = archive.try_collect().await.unwrap();
        let bytes = bytes.concat();
        let mut archive = tar::Archive::new(&bytes[..]);
        let paths = archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string());
        let base = ["bin", "data", "etc", "home", "root", "srv", "tmp"];
        paths.filter(|path| !base.iter().any(|dir| path.starts_with(dir))).collect()
    }
}

pub fn client(dockerfile: &str, files: &[(&'static str, &str)]) -> Arc<Client> {
    let mut files: BTreeMap<_, _> = files.iter().map(|(name, text)| (*name, (*text).to_owned())).collect();
    files.insert("Dockerfile", dockerfile.to_owned());
    Arc::new(Client { files, transfers: AtomicUsize::new(0) })
}

pub fn request(client: &Arc<Client>) -> BuildRequest {
    BuildRequest {
        dockerfile: String::new(),
        dockerfile_source: None,
        context: Context::Client(client.clone()),
        contexts: BTreeMap::new(),
        target: String::new(),
        platform: None,
        args: BTreeMap::new(),
        unset_args: Vec::new(),
        labels: BTreeMap::new(),
        no_cache: NoCache::No,
        pull: false,
        cache_from: Vec::new(),
        cache_inline: false,
        steps: StepOptions::default(),
        client: client.clone(),
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn mounts_exist_for_their_step_only() {
    let node = Node::new().await;
    let dockerfile = "FROM box AS tools\nRUN echo tool > /tool\n\
        FROM box\n\
        RUN --mount=type=secret,id=token cat /run/secrets/token\n\
        RUN --mount=type=secret,id=token,env=TOKEN echo $TOKEN\n\
        RUN --mount=type=secret,id=none ls /run/secrets || echo absent\n\
        RUN --mount=type=ssh test -S $SSH_AUTH_SOCK && echo agent\n\
        RUN --mount=type=cache,target=/cache/deep,id=c echo kept > /cache/deep/file\n\
        RUN --mount=type=cache,target=/again,id=c cat /again/file\n\
        RUN --mount=type=bind,target=/src,source=dir cat /src/file && ! touch /src/x 2>/dev/null\n\
        RUN --mount=type=bind,target=/src,source=dir,rw echo lost > /src/file\n\
        RUN --mount=from=tools,source=/tool,target=/bin/tool cat /bin/tool\n\
        RUN --mount=type=tmpfs,target=/memory touch /memory/file && mkdir /made /run && touch /run/own\n";
    let client = client(dockerfile, &[("dir/file", "from the context\n"), ("other", "")]);
    let (built, steps, output) = node.build(&client).await;
    let built = built.unwrap();
    for expected in ["s3cret", "absent", "agent", "kept", "from the context", "tool"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert_eq!(output.matches("s3cret").count(), 2, "{output}");
    assert_eq!(node.files(&built).await, ["made/", "run/", "run/own"]);
    let text = String::from_utf8(built.config.to_vec()).unwrap();
    assert!(!text.contains("s3cret"), "{text}");
    let names: Vec<&str> = steps.iter().map(|step| &step.name[..]).collect();
    assert!(names.contains(&"[tools 2/2] RUN echo tool > /tool"), "{names:?}");
    assert!(names.contains(&"[internal] load build context"), "{names:?}");

    assert_eq!(client.transfers.load(Ordering::Relaxed), 1);
    let (again, steps, output) = node.build(&client).await;
    assert_eq!((again.unwrap().id, output.as_str()), (built.id, ""));
    assert!(steps.iter().filter(|step| step.name.contains("] RUN")).all(|step| step.cached), "{steps:?}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_failure_has_its_line_and_a_canceled_build_leaves_nothing() {
    let node = Node::new().await;
    let failing = client("FROM box\n\nRUN echo no >&2; \\\n  exit 7\n", &[]);
    let (failed, steps, output) = node.build(&failing).await;
    let error = failed.map(|built| built.id).unwrap_err();
    assert_eq!((error.kind, error.exit_code), (BuildErrorKind::Failed, Some(7)), "{error}");
    assert_eq!((error.place.unwrap().lines, output.as_str()), ((3, 4), "no\n"));
    assert!(steps.last().unwrap().error.ends_with("exit code: 7"), "{steps:?}");
    let missing = client("FROM box\nCOPY none /\n", &[]);
    let error = node.build(&missing).await.0.map(|built| built.id).unwrap_err();
    assert!(error.text.contains("\"/none\": not found") && error.place.is_some(), "{error:?}");

    let endless =
        client("FROM box AS a\nRUN sleep 1000\nFROM box AS b\nRUN sleep 1000\nFROM a\nCOPY --from=b / /\n", &[]);
    let running = async |count: usize| {
        eventually_async("the steps run", async || {
            Engine::containers(&node.engine, false).await.unwrap().len() == count
        })
        .await;
    };
    tokio::select! {
        _ = node.build(&endless) => panic!("it never ends"),
        // Equal steps of two stages run once.
        () = running(1) => {}
    }
    running(0).await;
    let tmp = node.parts.dir.path().join("build/tmp");
    eventually_async("its files are gone", async || std::fs::read_dir(&tmp).unwrap().count() == 0).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_cache_outlives_images_until_it_is_pruned() {
    let node = Node::new().await;
    let files = |text| client("FROM box\nCOPY a /a\nCOPY b /b\nRUN cat /a /b > /c\n", &[("a", "1"), ("b", text)]);
    let cached = async |client: &Arc<Client>| {
        let (built, steps, _) = node.build(client).await;
        let built = built.unwrap();
        (built, steps.iter().filter(|step| step.cached).count())
    };
    let (built, _) = cached(&files("2")).await;
    let stored =
        node.builder.store_image(&built, &["docker.io/library/r:1".to_owned()], &Default::default()).await.unwrap();
    assert_eq!((&stored.id, &stored.names[0][..]), (&built.id, "docker.io/library/r:1"));
    drop(built);
    Engine::remove_image(&node.engine, "r:1", true).await.unwrap();
    assert_eq!(cached(&files("2")).await.1, 3);
    assert_eq!(cached(&files("3")).await.1, 1);
    let records = node.builder.cache().await.unwrap();
    assert_eq!(records.iter().filter(|record| record.kind == "regular").count(), 5);
    let removed = node.builder.prune_cache(PruneCache { all: true, ..PruneCache::default() }).await.unwrap();
    assert_eq!(removed.len(), records.len());
    assert_eq!(cached(&files("2")).await.1, 0);

    let lint = node.builder.describe(request(&client("FROM box\nCMD a\n", &[])), Question::Lint).await.unwrap();
    assert!(lint.json.contains("JSONArgsRecommended") && lint.status == 1, "{lint:?}");
}
