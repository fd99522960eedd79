//! A build with the cache makes what a build without it makes, whatever was built before.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_backend::build::{BuildError, BuildRequest, ClientFiles, Context, NoCache, PruneCache, Selection};
use skep_backend::engine::Engine;

use crate::builds::{Node, client, request};

const PATHS: [&str; 5] = ["a.txt", "b.md", "dir/c.txt", "dir/d.md", "dir/deep/e.txt"];

/// The lines of a Dockerfile, each with its alternatives.
const LINES: [&[&str]; 9] = [
    &["FROM box AS first\nARG ONE=1\nARG TWO"],
    &[
        "COPY . /from/",
        "COPY --exclude=*.md . /from/",
        "COPY --exclude=deep dir /from/",
        "COPY --parents **/*.txt /from/",
    ],
    &["FROM box\nARG ONE=1", "FROM box\nARG ONE=2\nARG TWO", "FROM first"],
    &["WORKDIR /w$ONE", "ENV ONE=env", "ENV OTHER=${TWO:-none}", "WORKDIR /tmp"],
    &["COPY dir x", "COPY --chown=web dir x", "COPY --chmod=700 dir x", "COPY --link *.txt dir/*.md /y/"],
    &["COPY --from=first /from /z", "COPY --from=first --exclude=dir /from /z", "COPY <<END /z\n$ONE\nEND"],
    &["USER root", "USER web", "SHELL [\"/bin/sh\", \"-ec\"]"],
    &[
        "RUN echo $ONE $TWO $OTHER $PWD $(id -u) $- $(ulimit -n) > /dev/shm/x; cp /dev/shm/x /data/ || true",
        "RUN --mount=target=/m,source=dir find /m -type f -exec cat {} + | sort > /dev/shm/x; cp /dev/shm/x /data/ || true",
        "RUN --mount=from=first,target=/m,source=/from find /m | sort > /dev/shm/x; cp /dev/shm/x /data/ || true",
    ],
    &["LABEL one=$ONE", "CMD [\"true\"]"],
];

#[derive(Debug, Clone, Default)]
struct Inputs {
    /// Of each path: missing, three contents of one size, another mode, or a link.
    files: [u8; PATHS.len()],
    lines: [usize; LINES.len()],
    args: BTreeMap<String, String>,
    ulimits: Vec<String>,
}

impl Inputs {
    /// Changes one thing, so that the cache has an answer that is almost right.
    fn change(&mut self, random: &mut StdRng) {
        match random.random_range(0..8) {
            0..3 => self.files[random.random_range(0..PATHS.len())] = random.random_range(0..6),
            3..6 => {
                let line = random.random_range(1..LINES.len());
                self.lines[line] = (self.lines[line] + random.random_range(1..LINES[line].len())) % LINES[line].len();
            }
            6 => drop(
                self.args.insert(["ONE", "TWO"][random.random_range(0..2)].into(), random.random::<u8>().to_string()),
            ),
            _ => self.ulimits = vec![format!("nofile={0}:{0}", random.random_range(500..504))],
        }
    }

    fn dockerfile(&self) -> String {
        LINES.iter().zip(self.lines).map(|(choices, chosen)| choices[chosen]).collect::<Vec<_>>().join("\n") + "\n"
    }

    fn request(&self, no_cache: NoCache) -> BuildRequest {
        let mut request = request(&client("", &[]));
        request.context = Context::Client(Arc::new(self.clone()));
        request.args.clone_from(&self.args);
        request.args.insert("SOURCE_DATE_EPOCH".into(), "1000".into());
        request.steps.ulimits.clone_from(&self.ulimits);
        request.steps.network = "none".into();
        BuildRequest { no_cache, ..request }
    }
}

#[async_trait]
impl ClientFiles for Inputs {
    async fn read(&self, path: &str, _limit: usize) -> Result<Option<Bytes>, BuildError> {
        Ok((path == "Dockerfile").then(|| self.dockerfile().into()))
    }

    async fn copy(
        &self,
        _selected: &Selection,
        into: &Path,
        _received: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<(), BuildError> {
        fs::create_dir_all(into.join("dir/deep")).unwrap();
        for (path, state) in PATHS.iter().map(|path| into.join(path)).zip(self.files) {
            let _ = fs::remove_file(&path);
            match state {
                5 => continue,
                4 => symlink("deep", &path).unwrap(),
                _ => {
                    fs::write(&path, format!("{}\n", state % 3)).unwrap();
                    fs::set_permissions(&path, fs::Permissions::from_mode(if state == 3 { 0o755 } else { 0o644 }))
                        .unwrap();
                    fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
                }
            }
        }
        Ok(())
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_cache_changes_no_result() {
    let seed = std::env::var("PROPTEST_RNG_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let mut random = StdRng::seed_from_u64(seed);
    let mut inputs = Inputs::default();
    let warm = Node::new().await;
    let cold = Node::new().await;
    let base = Engine::save(&warm.engine, &["box".to_owned()], None).await.unwrap();
    Engine::load(&cold.engine, base, None).await.unwrap();
    let mut hits = 0;
    let mut made = 0;
    for round in 0..40 {
        inputs.change(&mut random);
        cold.builder.prune_cache(PruneCache { all: true, ..PruneCache::default() }).await.unwrap();
        let (cached, fresh) =
            tokio::join!(warm.solve(inputs.request(NoCache::No)), cold.solve(inputs.request(NoCache::All)));
        hits += cached.1.iter().filter(|step| step.cached).count();
        made += usize::from(fresh.0.is_ok());
        // The configuration has the digests of all layers.
        let [cached, fresh] =
            [cached.0, fresh.0].map(|built| built.map(|built| built.config).map_err(|error| error.kind));
        assert_eq!(cached, fresh, "seed {seed}, round {round}: {inputs:?}\n{}", inputs.dockerfile());
    }
    assert!(hits >= 20 && made >= 10, "{hits} steps from the cache, {made} images");
}
