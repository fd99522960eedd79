//! One build: its stages, and the instructions of each.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use skep_backend::build::{
    BuildError, BuildErrorKind, BuildEvents, BuildRequest, Built, InstructionProgress, NoCache, Place,
};
use skep_dockerfile::{Base, Dockerfile, Expander, Instruction, Kind, parse_instruction, platform_arguments};
use skep_engine::images::Platform;
use skep_proto::model::Timestamp;
use tokio::sync::OnceCell;

use super::base::{check_syntax, complete};
use super::checks::WRONG_PLATFORM;
use super::context::{ContextFolder, Definition, Files, Received, definition, wanted_paths};
use super::named_cache::NamedSteps;
use super::remote_cache::{self, Source};
use super::report::Reporter;
use super::state::State;
use super::work_dir::WorkDir;
use super::{NodeBuilder, errors, result};

/// Values that are made once each, by their keys.
type Once<K, V> = Mutex<HashMap<K, Arc<OnceCell<V>>>>;

/// A build in progress.
pub struct Build<'a> {
    pub builder: &'a NodeBuilder,
    pub request: BuildRequest,
    pub file: Dockerfile,
    /// Of the Dockerfile.
    pub name: String,
    source: Bytes,
    pub exclude: Vec<String>,
    pub fetched: Option<Arc<ContextFolder>>,
    pub expander: Expander,
    /// Arguments from before the first `FROM`, and those that describe platforms.
    pub global: BTreeMap<String, String>,
    /// Those that describe platforms.
    pub automatic: BTreeMap<String, String>,
    pub reporter: Reporter,
    /// Shared with blocking work, which may outlive a cancelled build by a moment.
    pub work: Arc<WorkDir>,
    /// What the stages take from the main context; empty for everything.
    pub wanted: Vec<String>,
    pub received: tokio::sync::Mutex<Received>,
    /// By the name of the context and the platform.
    pub named: Once<(String, String), Files>,
    /// Cache mounts that began empty for `--no-cache`, by name; with a folder of this build if another one uses theirs.
    pub emptied: Once<String, Option<PathBuf>>,
    /// Base images by name and platform.
    pub images: Once<(String, String), State>,
    /// For unique names of directories.
    pub numbers: AtomicUsize,
    /// `SOURCE_DATE_EPOCH`, in seconds: no file, layer or image is later.
    pub latest: Option<i64>,
    stages: Vec<OnceCell<Arc<State>>>,
    /// Images of `--cache-from`, which are read when the node's cache lacks a result.
    pub sources: OnceCell<Vec<Source>>,
    pub reusable: OnceCell<NamedSteps>,
}

/// Reads the Dockerfile, and builds the target.
pub async fn build(builder: &NodeBuilder, request: BuildRequest, events: BuildEvents) -> Result<Built, BuildError> {
    let work =
        WorkDir::new(&builder.builds.0.root).map_err(|error| errors::io("making a directory for the build", &error))?;
    let definition = definition(&request, work.path()).await?;
    let build = Build::open(builder, request, events, work, definition)?;
    let (target, needed) = build.needed()?;
    build.check_names(&needed)?;
    let count = needed.iter().map(|stage| build.file.stages[*stage].instructions.len() + 1).sum();
    build.reporter.count.store(count, Ordering::Relaxed);
    let step = build.reporter.step("[internal] load build definition from ".to_owned() + &build.name, Vec::new());
    step.done(false);
    let warn = |warnings: &[skep_dockerfile::Warning]| {
        for warning in warnings {
            build.reporter.warn(step.id, warning, build.place(warning.lines));
            if warning.rule == WRONG_PLATFORM {
                build.request.client.instruction(InstructionProgress::Warning(format!("[Warning] {}", warning.text)));
            }
        }
    };
    if build.file.is_strict(build.check_options()) {
        let warnings = build.check(&needed, true).await;
        warn(&warnings);
        build.file.refuse_violations(&warnings, build.check_options()).map_err(|error| build.at(error))?;
    }
    let built = build_stages(&build, target, &needed).await;
    // Afterwards, because the base images are known by then without another request.
    warn(&build.check(&needed, false).await);
    built
}

async fn build_stages(build: &Build<'_>, target: usize, needed: &[usize]) -> Result<Built, BuildError> {
    // In their order, so that a stage waits only for those that have begun.
    let parallel = if build.request.client.follows_instructions() {
        1
    } else {
        std::thread::available_parallelism().map_or(2, usize::from)
    };
    // What a context replaces is made only where a stage begins with it.
    let replaced = |stage: &usize| build.context_for(&build.file.stages[*stage].name, "").is_some();
    let needed = needed.iter().copied().filter(|stage| *stage == target || !replaced(stage)).collect::<Vec<_>>();
    let mut stages = futures_util::stream::iter(needed).map(|stage| build.stage(stage)).buffer_unordered(parallel);
    while let Some(stage) = stages.next().await {
        stage?;
    }
    drop(stages);
    let mut state = (*build.stage(target).await?).clone();
    if build.request.client.is_classic()
        && state.draft.history.is_empty()
        && state.draft.layers.is_empty()
        && build.request.labels.is_empty()
    {
        return Err(BuildError::new(BuildErrorKind::Failed, "No image was generated. Is your Dockerfile empty?"));
    }
    // The image is for the platform that was asked for, whichever its last stage began with (BuildKit does the same).
    if let Some(text) = build.request.platform.as_ref()
        && !build.request.client.is_classic()
    {
        let wanted = build.platform("")?;
        let has = &state.draft.platform;
        if (&has.os, &has.architecture) != (&wanted.os, &wanted.architecture) || text.split('/').count() > 2 {
            state.draft.platform = wanted;
        }
    }
    state.draft.config.labels.extend(build.request.labels.clone());
    state.stages = build.stages.iter().filter_map(OnceCell::get).cloned().collect();
    if build.is_cache_inline() {
        state.draft.cache = Some(remote_cache::entry(&state.keys));
    }
    build.warn_of_unused_arguments();
    Ok(result::built(state))
}

impl<'a> Build<'a> {
    pub fn open(
        builder: &'a NodeBuilder,
        request: BuildRequest,
        events: BuildEvents,
        work: WorkDir,
        definition: Definition,
    ) -> Result<Self, BuildError> {
        let Definition { name, source, exclude, fetched } = definition;
        let place = |lines| Place { file: name.clone(), source: source.clone(), lines };
        let fail =
            |error: skep_dockerfile::Error| BuildError::new(BuildErrorKind::Invalid, error.text).at(place(error.lines));
        let file = Dockerfile::parse(&source).map_err(fail)?;
        let syntax = request.args.get("BUILDKIT_SYNTAX").unwrap_or(&file.syntax);
        check_syntax(syntax).map_err(|error| error.at(place((1, 1))))?;
        let expander = Expander::new(file.escape);
        let host = Platform::host().to_string();
        let platform =
            request.platform.as_deref().map_or_else(|| Ok(Platform::host()), str::parse).map_err(errors::image)?;
        // A variant that the client left out stays out.
        let is_short = request.platform.as_ref().is_some_and(|text| text.split('/').count() < 3);
        let platform = if is_short && platform.architecture != "arm" {
            format!("{}/{}", platform.os, platform.architecture)
        } else {
            platform.to_string()
        };
        let last = &file.stages[file.stages.len() - 1].name;
        let automatic =
            platform_arguments(&platform, &host, if request.target.is_empty() { last } else { &request.target });
        let global = file.global_arguments(&expander, &request.args, &automatic).map_err(fail)?;
        let latest = request.args.get("SOURCE_DATE_EPOCH").filter(|text| !text.is_empty()).map(|text| {
            let wrong = |_| BuildError::new(BuildErrorKind::Invalid, format!("invalid SOURCE_DATE_EPOCH: {text}"));
            text.parse::<u32>().map(i64::from).map_err(wrong)
        });
        let stages = file.stages.iter().map(|_| OnceCell::new()).collect();
        let mut build = Self {
            builder,
            file,
            name,
            source,
            exclude,
            fetched,
            expander,
            global,
            automatic,
            reporter: Reporter::new(events, request.client.clone(), builder.builds.0.clock.clone()),
            work: Arc::new(work),
            wanted: Vec::new(),
            received: tokio::sync::Mutex::default(),
            named: Mutex::default(),
            emptied: Mutex::default(),
            images: Mutex::default(),
            numbers: AtomicUsize::new(0),
            latest: latest.transpose()?,
            stages,
            sources: OnceCell::new(),
            reusable: OnceCell::new(),
            request,
        };
        if let Ok((_, needed)) = build.needed() {
            build.wanted = wanted_paths(&build.file, &needed);
        }
        Ok(build)
    }

    pub fn is_cache_inline(&self) -> bool {
        self.request.cache_inline || self.request.is_set("BUILDKIT_INLINE_CACHE")
    }

    /// The number of the target, and those of all stages that it needs.
    pub fn needed(&self) -> Result<(usize, Vec<usize>), BuildError> {
        let target = self.file.target(&self.request.target).map_err(|error| self.at(error))?;
        let mut bases = Vec::new();
        for stage in 0..=target {
            let (base, _) = self.file.base(stage, &self.expander, &self.global).map_err(|error| self.at(error))?;
            bases.push(match base {
                Base::Stage(other) => Some(other),
                _ => None,
            });
        }
        Ok((target, self.file.needed(target, |stage| bases[stage])))
    }

    pub fn place(&self, lines: (u32, u32)) -> Place {
        Place { file: self.name.clone(), source: self.source.clone(), lines }
    }

    pub fn at(&self, error: skep_dockerfile::Error) -> BuildError {
        let place = self.place(error.lines);
        BuildError::new(BuildErrorKind::Invalid, error.text).at(place)
    }

    /// The result of a stage, which is built once.
    pub fn stage(&self, number: usize) -> BoxFuture<'_, Result<Arc<State>, BuildError>> {
        async move {
            let build = || async { self.build_stage(number).await.map(Arc::new) };
            self.stages[number].get_or_try_init(build).await.cloned()
        }
        .boxed()
    }

    async fn build_stage(&self, number: usize) -> Result<State, BuildError> {
        let stage = &self.file.stages[number];
        // A context of this name takes the place of the whole stage.
        if !stage.name.is_empty()
            && let Some(files) = self.named(&stage.name, "").await?
        {
            return self.begin_with(&files, &stage.name);
        }
        self.reporter.begin(&stage.text);
        let mut state = self.first_state(number).await.map_err(|error| error.at(self.place(stage.lines)))?;
        state.no_cache = match &self.request.no_cache {
            NoCache::No => false,
            NoCache::All => true,
            NoCache::Stages(names) => names.iter().any(|name| name.eq_ignore_ascii_case(&stage.name)),
        };
        let image = state.base.take().unwrap_or_else(|| state.draft.id().to_string());
        self.request.client.instruction(match state.draft.config.on_build.len() {
            0 => InstructionProgress::End { image, container: None },
            count => InstructionProgress::Triggers(count),
        });
        let mut triggers = Vec::new();
        for text in std::mem::take(&mut state.draft.config.on_build) {
            let parsed = parse_instruction(&text).map_err(|error| {
                let text = format!("ONBUILD {text:?} of the base image: {}", error.text);
                BuildError::new(BuildErrorKind::Invalid, text).at(self.place(stage.lines))
            })?;
            triggers.push(Instruction { lines: stage.lines, ..parsed });
        }
        let all: Vec<&Instruction> = triggers.iter().chain(&stage.instructions).collect();
        let makes_step = |i: &&&Instruction| matches!(i.kind, Kind::Run(_) | Kind::Copy(_) | Kind::Workdir(_));
        let base = self.file.base(number, &self.expander, &self.global).map_err(|error| self.at(error))?.0;
        let first = usize::from(matches!(base, Base::Image(_)));
        let mut at = first;
        let total = all.iter().filter(makes_step).count() + first;
        let prefix = match (self.file.stages.len(), stage.name.as_str()) {
            (1, _) => String::new(),
            (_, "") => format!("stage-{number} "),
            (_, name) => format!("{name} "),
        };
        if let Base::Image(name) = &base {
            let text = format!("[{prefix}1/{total}] FROM {}", complete(name));
            let step = self.reporter.step(text, state.step.into_iter().collect());
            step.done(false);
            state.step = Some(step.id);
        }
        for (position, instruction) in all.iter().enumerate() {
            let mut title = String::new();
            if makes_step(&instruction) {
                at += 1;
                title = format!("[{prefix}{at}/{total}] {}", instruction.text);
            }
            if position >= triggers.len() {
                self.reporter.begin(&instruction.text);
            }
            let container = self.instruction(&mut state, number, instruction, &title).await;
            let container = container.map_err(|error| error.at(self.place(instruction.lines)))?;
            if self.request.client.follows_instructions() {
                let image =
                    if position + 1 == all.len() { state.draft.id().to_string() } else { state.lineage.clone() };
                self.request.client.instruction(InstructionProgress::End { image, container });
            }
        }
        if self.request.client.is_classic() && self.file.target(&self.request.target) != Ok(number) {
            self.request.client.instruction(InstructionProgress::StageEnd { image: state.draft.id().to_string() });
        }
        Ok(state)
    }

    /// With `SOURCE_DATE_EPOCH`, the time that images and layers have.
    pub fn dated(&self, at: Timestamp) -> Timestamp {
        self.latest.map_or(at, |latest| Timestamp(u64::try_from(latest).unwrap_or_default() * 1000))
    }

    /// The time of files that a build makes itself, in seconds since the Unix epoch.
    pub fn now(&self) -> i64 {
        let now = self.dated((self.builder.builds.0.clock)());
        i64::try_from(now.0 / 1000).unwrap_or(i64::MAX)
    }

    fn warn_of_unused_arguments(&self) {
        let stages = self.file.stages.iter().flat_map(|stage| &stage.instructions);
        let declared = stages.filter_map(|instruction| match &instruction.kind {
            Kind::Arg(arguments) => Some(arguments.iter().map(|(name, _)| name)),
            _ => None,
        });
        let declared: std::collections::HashSet<&String> =
            declared.flatten().chain(self.file.arguments.iter().map(|argument| &argument.name)).collect();
        let is_known = |name: &str| {
            name.starts_with("BUILDKIT_")
                || name == "SOURCE_DATE_EPOCH"
                || name.to_ascii_lowercase().ends_with("_proxy")
        };
        let unused: Vec<&str> = self
            .request
            .args
            .keys()
            .chain(&self.request.unset_args)
            .filter(|name| !declared.contains(name) && !is_known(name))
            .map(|n| &n[..])
            .collect();
        if !unused.is_empty() {
            let text = format!("[Warning] One or more build-args [{}] were not consumed", unused.join(" "));
            self.reporter.client.instruction(InstructionProgress::Warning(text));
        }
    }
}
