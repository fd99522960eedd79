//! A stage while it is built: its files so far, and the configuration of the image. Pure.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use crate::files::{Fingerprint, Unkeyed};
use skep_backend::build::StepId;
use skep_dockerfile::{Command, Expander, ExposedPorts, Kind};
use skep_engine::images::{Digest, Draft, Hold, Images};
use skep_engine::runtime::spec::{DEFAULT_PATH, parse_signal};

use super::remote_cache::LayerKeys;
use super::variables::Variables;

/// Variables that steps have without `ARG` when the client gives them (Dockerfile reference, "Predefined ARGs").
const PROXIES: [&str; 10] = [
    "HTTP_PROXY",
    "http_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "FTP_PROXY",
    "ftp_proxy",
    "NO_PROXY",
    "no_proxy",
    "ALL_PROXY",
    "all_proxy",
];
/// What an entry of the history takes in memory beside its text, in bytes.
const ENTRY_SIZE: usize = 256;

/// The files of a stage as an input of a step.
#[derive(Debug, Clone, Default, Hash)]
pub struct Layers {
    diff_ids: Vec<Digest>,
    /// Lowest first. They follow from the ids, and differ between nodes.
    pub folders: Unkeyed<Vec<PathBuf>>,
}

#[derive(Clone)]
pub struct State {
    pub draft: Draft,
    /// Keeps the layers.
    pub hold: Hold,
    /// Variables of `ENV` and `ARG`: what a step sees. The later instruction wins.
    pub env: Variables,
    /// Names of those that `ARG` declared, in their order.
    arguments: Variables,
    /// Where each variable is in the image's list.
    image_env: HashMap<String, usize>,
    /// Identifies the base and the history so far. Unlike the image's id it costs the same after each instruction.
    pub lineage: String,
    /// About what the instructions so far have added to the configuration, in bytes.
    size: usize,
    /// This stage has set the command, so that an entry point does not clear it.
    has_command: bool,
    /// What finds each layer in a cache.
    pub keys: Vec<LayerKeys>,
    /// All stages of a build that is over; empty before.
    pub stages: Vec<Arc<State>>,
    /// Record of the last layer in the cache; empty for a base image.
    pub record: String,
    /// Id of the image that the stage begins with, until its first instruction.
    pub base: Option<String>,
    /// Steps run although the cache has their results.
    pub no_cache: bool,
    /// The last step that was reported.
    pub step: Option<StepId>,
}

impl State {
    /// Begins with an image.
    pub fn new(draft: Draft, hold: Hold) -> Self {
        let mut env = Variables::default();
        let mut image_env = HashMap::new();
        for (at, (name, value)) in
            draft.config.env.iter().enumerate().filter_map(|(at, entry)| Some((at, entry.split_once('=')?)))
        {
            env.set(name, value);
            image_env.insert(name.to_owned(), at);
        }
        let mut state = Self {
            lineage: draft.id().hex(),
            size: 0,
            image_env,
            keys: vec![LayerKeys::default(); draft.layers.len()],
            stages: Vec::new(),
            draft,
            hold,
            env,
            arguments: Variables::default(),
            has_command: false,
            record: String::new(),
            base: None,
            no_cache: false,
            step: None,
        };
        if state.value("PATH").is_none() {
            let path = DEFAULT_PATH.trim_start_matches("PATH=");
            state.set_env("PATH", path);
        }
        state
    }

    /// Begins a stage with the result of another one. The copy is paid from the build's budget.
    pub fn next_stage(&self, expander: &Expander) -> Result<Self, String> {
        expander.spend(self.size).map_err(|error| error.to_string())?;
        Ok(Self { has_command: false, ..self.clone() })
    }

    pub fn layers(&self, images: &Images) -> Layers {
        let diff_ids = self.draft.layers.iter().map(|layer| layer.diff_id).collect();
        Layers { diff_ids, folders: Unkeyed(images.layer_folders(&self.draft.layers)) }
    }

    /// Adds an entry to the history, with the draft's time. A layer is that on top.
    pub fn record(&mut self, text: &str, has_layer: bool) {
        let layer = if has_layer { self.draft.layers.last().map(|layer| layer.diff_id) } else { None };
        self.lineage = Fingerprint::of("history", &(&self.lineage, text, layer, self.draft.created.0)).finish();
        self.size += text.len() + ENTRY_SIZE;
        self.draft.record(text, has_layer);
    }

    pub fn value(&self, name: &str) -> Option<String> {
        self.env.get(name).map(str::to_owned)
    }

    /// Sets a variable of the image.
    fn set_env(&mut self, name: &str, value: &str) {
        self.env.set(name, value);
        let entry = format!("{name}={value}");
        let env = &mut self.draft.config.env;
        let at = *self.image_env.entry(name.to_owned()).or_insert(env.len());
        match env.get_mut(at) {
            Some(known) => *known = entry,
            None => env.push(entry),
        }
    }

    /// The proxies that a step gets without `ARG`.
    pub fn proxies(&self, given: &BTreeMap<String, String>) -> Vec<String> {
        let undeclared = PROXIES.iter().filter(|name| self.env.get(name).is_none());
        undeclared.filter_map(|name| Some(format!("{name}={}", given.get(*name)?))).collect()
    }

    /// The declared arguments as the history shows them: `|1 A=b `.
    pub fn shown_arguments(&self) -> String {
        let shown: Vec<String> =
            self.arguments.names().filter_map(|name| Some(format!("{name}={}", self.value(name)?))).collect();
        if shown.is_empty() { String::new() } else { format!("|{} {} ", shown.len(), shown.join(" ")) }
    }

    /// The words of a command; the shell form runs in the image's shell.
    pub fn words(&self, command: &Command) -> Vec<String> {
        command.words(&self.draft.config.shell)
    }

    /// A path relative to the working directory.
    pub fn absolute(&self, path: &str) -> String {
        match path.starts_with('/') {
            true => path.to_owned(),
            false => format!("{}/{path}", self.draft.config.dir.trim_end_matches('/')),
        }
    }

    /// Applies an instruction that changes the configuration alone; returns its line in the history. `None` for other
    /// instructions.
    pub fn apply(&mut self, kind: &Kind, expander: &Expander, given: &Given<'_>) -> Result<Option<String>, String> {
        // All values of one instruction see the variables from before it.
        let before = &self.env;
        let expand = |text: &str| {
            expander.word(text, &|name: &str| before.get(name).map(str::to_owned)).map_err(|error| error.to_string())
        };
        let pairs = |pairs: &[(String, String)]| -> Result<Vec<(String, String)>, String> {
            pairs.iter().map(|(name, value)| Ok((expand(name)?, expand(value)?))).collect()
        };
        let shown = |pairs: &[(String, String)]| {
            pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        let config = &mut self.draft.config;
        Ok(Some(match kind {
            Kind::Env(all) => {
                let all = pairs(all)?;
                all.iter().for_each(|(name, value)| self.set_env(name, value));
                format!("ENV {}", shown(&all))
            }
            Kind::Label(all) => {
                let all = pairs(all)?;
                config.labels.extend(all.clone());
                format!("LABEL {}", shown(&all))
            }
            Kind::Arg(all) => {
                let names = all.iter().map(|(name, _)| expand(name)).collect::<Result<Vec<_>, _>>()?;
                let mut shown = Vec::new();
                for (name, (_, default)) in names.iter().zip(all) {
                    shown.push(self.declare(name, default.as_deref(), expander, given)?);
                }
                format!("ARG {}", shown.join(" "))
            }
            Kind::User(user) => {
                config.user = expand(user)?;
                format!("USER {}", config.user)
            }
            Kind::Volume(paths) => {
                let paths = paths.iter().map(|path| expand(path)).collect::<Result<Vec<_>, _>>()?;
                if paths.iter().any(String::is_empty) {
                    return Err("VOLUME specified can not be an empty string".to_owned());
                }
                // The image has each once.
                config.volumes.extend_from_slice(&paths);
                format!("VOLUME [{}]", paths.join(" "))
            }
            Kind::Expose(words) => {
                let expanded = words.iter().map(|word| expand(word)).collect::<Result<Vec<_>, _>>()?;
                let mut ports: Vec<&str> = expanded.iter().flat_map(|word| word.split_whitespace()).collect();
                // Their order means nothing, and must not change the image.
                ports.sort_unstable();
                for text in &ports {
                    let ExposedPorts { protocol, numbers } =
                        text.parse::<ExposedPorts>().map_err(|error| error.to_string())?;
                    expander.spend(numbers.len() * 16).map_err(|error| error.to_string())?;
                    self.size += numbers.len() * 4;
                    config.exposed.extend(numbers.map(|number| (protocol, number)));
                }
                format!("EXPOSE {}", ports.join(" "))
            }
            Kind::StopSignal(signal) => {
                config.stop_signal = expand(signal)?;
                parse_signal(&config.stop_signal).map_err(|_| format!("invalid signal: {}", config.stop_signal))?;
                format!("STOPSIGNAL {}", config.stop_signal)
            }
            Kind::Shell(words) => {
                config.shell.clone_from(words);
                format!("SHELL [{}]", words.join(" "))
            }
            Kind::Cmd(command) => {
                self.draft.config.command = self.words(command);
                self.draft.has_empty_command = given.is_classic && self.draft.config.command.is_empty();
                self.has_command = true;
                format!("CMD {:?}", self.draft.config.command)
            }
            Kind::Entrypoint(command) => {
                let words = self.words(command);
                let config = &mut self.draft.config;
                config.entrypoint = words;
                if !self.has_command {
                    // It holds arguments for the entry point of the base.
                    config.command.clear();
                }
                format!("ENTRYPOINT {:?}", config.entrypoint)
            }
            Kind::Healthcheck(check) => {
                config.healthcheck = Some(check.clone());
                format!("HEALTHCHECK {:?}", check.test)
            }
            Kind::Onbuild(text) => {
                config.on_build.push(text.clone());
                format!("ONBUILD {text}")
            }
            Kind::Maintainer(name) => {
                self.draft.author.clone_from(name);
                format!("MAINTAINER {name}")
            }
            Kind::From { .. } | Kind::Run(_) | Kind::Copy(_) | Kind::Workdir(_) => return Ok(None),
        }))
    }

    /// `ARG`: the value is the client's, that from before the first `FROM`, or the default.
    fn declare(
        &mut self,
        name: &str,
        default: Option<&str>,
        expander: &Expander,
        given: &Given<'_>,
    ) -> Result<String, String> {
        let value = match (given.client.get(name), default) {
            (Some(value), _) => Some(value.clone()),
            (None, Some(default)) => {
                Some(expander.word(default, &|name: &str| self.value(name)).map_err(|error| error.to_string())?)
            }
            (None, None) => given.global.get(name).cloned(),
        };
        self.arguments.set(name, "");
        let Some(value) = value else { return Ok(name.to_owned()) };
        expander.spend(value.len()).map_err(|error| error.to_string())?;
        self.env.set(name, &value);
        Ok(format!("{name}={value}"))
    }
}

/// Values for `ARG`, and whose rules apply.
pub struct Given<'a> {
    /// `--build-arg`.
    pub client: &'a BTreeMap<String, String>,
    /// From before the first `FROM`, and those that describe platforms.
    pub global: &'a BTreeMap<String, String>,
    pub is_classic: bool,
}
