//! The variables with which Compose chooses files (Compose manual, "Pre-defined environment variables").

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use skep_manifest::compose::variables::EnvFile;
use skep_manifest::{Input, Options, Problems};

use super::{InputFlags, compose_files};

type Variables = BTreeMap<String, String>;

/// The variable with the id of the commit that is applied.
const COMMIT: &str = "SKEP_COMMIT";

impl InputFlags {
    /// Sets [`COMMIT`], unless the user has. In a checkout, git is asked only if a file names the variable.
    pub(super) fn add_commit(&self, inputs: &[Input], options: &mut Options) {
        let is_named = inputs.iter().any(|input| input.text.contains(COMMIT));
        let commit = if self.commit.is_none() && is_named { head(&options.directory) } else { self.commit.clone() };
        if let Some(commit) = commit {
            options.environment.entry(COMMIT.to_owned()).or_insert(commit);
        }
    }

    /// Those of `COMPOSE_FILE`, or else the directory's Compose file with its override.
    pub(super) fn files_of_project(&self, here: &Path, environment: &Variables) -> anyhow::Result<Vec<PathBuf>> {
        let mut variables = Variables::new();
        let project = here.canonicalize()?;
        let files = self.variable_files(&project, &project, environment);
        // The file of an environment comes last, so its choice wins over that of production.
        let mut defaults = vec![project.join(".env"), project.join(self.environment.dotenv())];
        defaults.dedup();
        for path in &files.unwrap_or(defaults) {
            // The project reads these files again, and reports their problems then.
            let file = EnvFile { path, is_raw: false, named_at: Default::default() };
            let _ = file.read(&self.disk(&project), environment, &mut variables, &mut Problems::new());
        }
        variables.extend(environment.clone());
        let Some(listed) = value(&variables, "COMPOSE_FILE") else {
            let found = compose_files(here);
            ensure!(
                !found.is_empty(),
                "there is no compose.yaml in this directory: name a file, as in `skep apply -f FILE`, or write one with \
                 `skep init`"
            );
            return Ok(found);
        };
        let names = listed.split(value(&variables, "COMPOSE_PATH_SEPARATOR").unwrap_or(":"));
        let find = |name: &str| {
            ensure!(here.join(name).is_file(), "COMPOSE_FILE names {name:?}, which is not a file");
            Ok(here.join(name))
        };
        names.map(find).collect()
    }

    /// `None` for the `.env` of `project` alone, which may be missing. Later files win.
    pub(super) fn variable_files(&self, here: &Path, project: &Path, environment: &Variables) -> Option<Vec<PathBuf>> {
        if !self.env_file.is_empty() {
            return Some(self.env_file.iter().map(|file| here.join(file)).collect());
        }
        if self.is_swarm {
            return None;
        }
        // Those of the shell are production's.
        if self.environment.name().is_some() {
            return None;
        }
        if let Some(listed) = value(environment, "COMPOSE_ENV_FILES") {
            return Some(listed.split(',').map(|file| here.join(file)).collect());
        }
        let disabled = value(environment, "COMPOSE_DISABLE_ENV_FILE").map(str::to_ascii_lowercase);
        if matches!(disabled.as_deref(), Some("1" | "t" | "true")) {
            return Some(Vec::new());
        }
        // `COMPOSE_FILE` has led to another directory.
        let is_elsewhere = self.files.is_empty() && self.file.is_empty() && project != here;
        is_elsewhere
            .then(|| [project, here].iter().map(|folder| folder.join(".env")).filter(|file| file.is_file()).collect())
    }
}

/// `None` outside a repository, and without git.
fn head(directory: &Path) -> Option<String> {
    let output = std::process::Command::new("git").args(["rev-parse", "HEAD"]).current_dir(directory).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn value<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
}
