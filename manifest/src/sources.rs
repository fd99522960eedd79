//! Keeps Compose files as they were read, and reads them again with other variables.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use skep_proto::model::stack::wanted::sources::{SourceFile, Sources};

use crate::compose::{Project, dotenv};
use crate::reader::{self, Disk, Input, Options, VariableFile};
use crate::{Problems, Stack};

/// Files with more bytes than this together are not kept.
pub const MAX_BYTES: usize = 1 << 20;
/// With its path, this takes the place of the file of a secret or config.
const STAND_IN: &[u8] = b"\0the content of ";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// It only supplies values for references. Its other lines may be passwords that the cluster has no use for.
    UsedVariables,
    Whole,
}

struct Kept<'a>(&'a Sources);

/// `None` if they are too large.
pub(crate) fn keep(
    project: &Project,
    inputs: &[Input],
    options: &Options,
    problems: &Problems,
) -> Option<Box<Sources>> {
    let used: BTreeSet<_> =
        problems.references().values().flat_map(|one| one.set.iter().chain(&one.valueless)).collect();
    let is_used = |name: &str| used.contains(&name.to_owned()) || name == "COMPOSE_PROFILES";
    let file = |(path, (text, need)): (&String, &(String, Need))| match need {
        Need::UsedVariables => (path.clone(), dotenv::only(text, is_used)),
        Need::Whole => (path.clone(), text.clone()),
    };
    let files: BTreeMap<_, _> = problems.kept().into_iter().map(file).collect();
    if inputs.iter().map(|input| &input.text).chain(files.values()).map(String::len).sum::<usize>() > MAX_BYTES {
        return None;
    }
    let shown = |path: &PathBuf| path.display().to_string();
    let input = |Input { name, text, directory }: &Input| SourceFile {
        name: name.clone(),
        text: text.clone(),
        directory: shown(directory),
    };
    let mut shell = options.environment.clone();
    let has_home = inputs.iter().map(|input| &input.text).chain(files.values()).any(|text| text.contains('~'));
    shell.retain(|name, _| is_used(name) || (name == "HOME" && has_home));
    Some(Box::new(Sources {
        project: project.production.clone(),
        production_files: project.production_files.clone(),
        environment: options.own_environment.clone(),
        directory: shown(&options.directory),
        inputs: inputs.iter().map(input).collect(),
        env_files: options.env_files.as_ref().map(|all| all.iter().map(shown).collect()),
        files,
        shell,
        stored: options.stored.clone(),
        profiles: options.profiles.clone(),
        is_swarm: options.is_swarm,
        domain: options.domain.clone(),
        is_limited: false,
    }))
}

/// The content of a secret or config from a file is only a [stand-in](is_stand_in).
///
/// # Errors
/// The problems of the files.
pub fn read_again(sources: &Sources) -> Result<Stack, Problems> {
    let input = |SourceFile { name, text, directory }: &SourceFile| Input {
        name: name.clone(),
        text: text.clone(),
        directory: directory.into(),
    };
    let options = Options {
        stack: Some(sources.project.clone()),
        directory: PathBuf::from(&sources.directory),
        env_files: sources.env_files.as_ref().map(|all| all.iter().map(PathBuf::from).collect()),
        environment: sources.shell.clone(),
        profiles: sources.profiles.clone(),
        is_swarm: sources.is_swarm,
        stored: sources.stored.clone(),
        domain: sources.domain.clone(),
        own_environment: sources.environment.clone(),
        production_files: sources.production_files.clone(),
        // A stack whose last stored variable is gone still has this file.
        earlier_dotenv: Some(String::new()),
        ..Options::default()
    };
    reader::read(&sources.inputs.iter().map(input).collect::<Vec<_>>(), &options, &Kept(sources))
}

/// The variables of the project's kept `.env`, or of its `--env-file`s.
pub fn variables(sources: &Sources) -> BTreeMap<String, String> {
    let named = sources.env_files.iter().flatten().filter_map(|path| sources.files.get(path));
    let mut variables = BTreeMap::new();
    for text in sources.dotenv().into_iter().chain(named) {
        // A file that was stored before 0.7.0 may still begin with its byte order mark.
        let text = text.trim_prefix('\u{feff}');
        dotenv::read(Default::default(), text, &sources.stored, &mut variables, &mut Problems::new());
    }
    variables
}

pub fn is_stand_in(content: &[u8]) -> bool {
    content.starts_with(STAND_IN)
}

impl Kept<'_> {
    fn find(&self, path: &Path) -> Option<Vec<u8>> {
        self.0.files.get(path.to_str()?).map(|text| text.clone().into_bytes())
    }
}

impl Disk for Kept<'_> {
    fn read(&self, path: &Path, _: usize) -> io::Result<Vec<u8>> {
        Ok(self.find(path).unwrap_or_else(|| [STAND_IN, path.as_os_str().as_encoded_bytes()].concat()))
    }

    fn read_variables(&self, path: &Path) -> io::Result<VariableFile> {
        Ok(VariableFile { content: self.find(path).ok_or(io::ErrorKind::NotFound)?, is_secret: false })
    }
}
