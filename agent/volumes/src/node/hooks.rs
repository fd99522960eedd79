//! Runs the commands of a service around a backup, in its container.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::StreamExt;
use rustix::process::{Pid, Signal, kill_process};
use skep_backend::Engine;
use skep_proto::chain;
use skep_proto::labels::{AFTER_BACKUP_LABEL, BEFORE_BACKUP_LABEL, DUMP_LABEL};
use skep_proto::model::backup::OrderedBackup;
use skep_proto::model::engine::{Container, ExecConfig, OutputStream};
use skep_proto::model::protection::Hooks;
use skep_runner::{Runner, is_live};
use tokio::io::AsyncWriteExt;

use super::pending_hooks::PendingHook;
use super::store::{blocking, permanent};

/// Docker's label of a task's container.
const SERVICE_NAME_LABEL: &str = "com.docker.swarm.service.name";
/// Bytes of a command's last output that the log shows.
const SHOWN: usize = 300;
/// Prints only in a shell that ignores a failure within a pipeline.
const PIPEFAIL_PROBE: &str = "if (exit 1) | :; then echo unnoticed; fi";

/// The hooks of a service, with the container in which they run.
#[derive(Clone)]
pub struct Hooked {
    engine: Arc<dyn Engine>,
    container: String,
    pub hooks: Hooks,
    /// The first volume of the run that the service uses. Its backup gets the dump.
    pub volume: String,
    /// The file of its [`PendingHook`].
    pending: Option<PathBuf>,
}

/// Runs the commands after a backup, also if the backup is cancelled.
#[derive(Default)]
pub struct After(pub Vec<Hooked>);

impl Hooked {
    /// `None` if the service does not run: then its data is at rest.
    pub fn find(
        engine: Arc<dyn Engine>,
        runner: &Runner,
        hooks: &Hooks,
        volumes: &[OrderedBackup],
    ) -> Result<Option<Self>, String> {
        let is_of_service = |container: &Container| {
            is_live(container.state.status)
                && container.config.spec.labels.get(SERVICE_NAME_LABEL) == Some(&hooks.service)
        };
        let user = volumes.iter().find_map(|volume| {
            Some((
                &volume.name,
                super::paths::users(runner, volume.folder.as_ref().unwrap_or(&volume.name))
                    .into_iter()
                    .rev()
                    .find(is_of_service)?,
            ))
        });
        let Some((volume, mut container)) = user else { return Ok(None) };
        if !hooks.container.is_empty() {
            let mut siblings =
                runner.containers.list(true).into_iter().filter(|other| other.config.task == container.config.task);
            let named = siblings.find(|other| other.config.spec.name == hooks.container && is_live(other.state.status));
            container = named.ok_or_else(|| format!("{} runs no container {}", hooks.service, hooks.container))?;
        }
        Ok(Some(Self {
            engine,
            container: container.config.id.to_string(),
            hooks: hooks.clone(),
            volume: volume.clone(),
            pending: None,
        }))
    }

    /// Stores the command after the backup in `folder`. A full disk must not prevent the backup.
    pub async fn store_after(&mut self, folder: PathBuf) {
        let Hooks { service, after: command, timeout, .. } = self.hooks.clone();
        if command.is_empty() {
            return;
        }
        let hook = PendingHook { container: self.container.clone(), service, command, timeout };
        match blocking(move || hook.store(&folder).map_err(permanent)).await {
            Ok(path) => self.pending = Some(path),
            Err(error) => tracing::warn!(%error, "cannot store the command after a backup"),
        }
    }

    async fn after(&self) -> Result<(), String> {
        let result = self.run(AFTER_BACKUP_LABEL, &self.hooks.after, None).await;
        if let Some(path) = &self.pending {
            // Another backup of the same container may have removed it.
            _ = tokio::fs::remove_file(path).await;
        }
        result
    }

    pub async fn before(&self) -> Result<(), String> {
        self.run(BEFORE_BACKUP_LABEL, &self.hooks.before, None).await
    }

    pub async fn dump(&self, path: &Path) -> Result<(), String> {
        let file = tokio::fs::File::create(path)
            .await
            .map_err(|error| format!("cannot create {}: {error}", path.display()))?;
        self.run(DUMP_LABEL, &self.hooks.dump, Some(file)).await
    }

    /// The warning for a pipeline whose failure no shell of the container would report.
    pub async fn unchecked_pipeline(&self) -> Option<String> {
        let commands = [(DUMP_LABEL, &self.hooks.dump), (BEFORE_BACKUP_LABEL, &self.hooks.before)];
        let (label, _) = commands.into_iter().find(|(_, command)| has_pipeline(command))?;
        let said = self.output(label, PIPEFAIL_PROBE, None).await.ok()?;
        String::from_utf8_lossy(&said).contains("unnoticed").then(|| {
            format!(
                "the pipeline in {label} of {} may have failed unnoticed: its container needs bash, or a sh with pipefail",
                self.hooks.service
            )
        })
    }

    async fn run(&self, label: &str, command: &str, file: Option<tokio::fs::File>) -> Result<(), String> {
        if command.is_empty() {
            return Ok(());
        }
        self.output(label, command, file).await.map(drop)
    }

    /// Returns the end of the output that does not go to `file`.
    async fn output(&self, label: &str, command: &str, file: Option<tokio::fs::File>) -> Result<Vec<u8>, String> {
        let ran = async {
            let command = in_shell(command);
            let config = ExecConfig { command, attach_stdout: true, attach_stderr: true, ..ExecConfig::default() };
            let id = self.engine.exec_create(&self.container, config).await.map_err(|error| chain(&error))?;
            let late = |_| Err(format!("it did not end in {} s", self.hooks.timeout.as_secs()));
            let said = tokio::time::timeout(self.hooks.timeout, self.read(&id, file)).await.unwrap_or_else(late);
            if said.is_err() {
                self.kill(&id).await;
            }
            let said = said?;
            match self.engine.exec(&id).await.map_err(|error| chain(&error))?.exit_code {
                Some(0) => Ok(said),
                code => {
                    // It may repeat a password of the command, and viewers see the error.
                    let output = String::from_utf8_lossy(&said);
                    tracing::warn!(service = self.hooks.service, label, output = ?output.trim(), "a backup's command failed");
                    Err(format!(
                        "it ended with code {}; the log of skep on its node has its output",
                        code.unwrap_or(-1)
                    ))
                }
            }
        };
        ran.await.map_err(|why| format!("the command {label} of {} has failed: {why}", self.hooks.service))
    }

    /// Starts the command, and writes its standard output to `file`. Returns the end of its other output.
    async fn read(&self, id: &str, mut file: Option<tokio::fs::File>) -> Result<Vec<u8>, String> {
        let attached = self.engine.exec_start(id, false, false, None).await.map_err(|error| chain(&error))?;
        let mut output = attached.ok_or("it has no output")?.output;
        let mut said = Vec::new();
        let copied = async {
            while let Some(chunk) = output.next().await.transpose()? {
                let dump = if chunk.stream == OutputStream::Stdout { file.as_mut() } else { None };
                match dump {
                    Some(file) if !skep_mirror::has_room(&*file, chunk.bytes.len() as u64) => {
                        return Err(std::io::Error::other(
                            "the dump does not fit on the disk beside the running services",
                        ));
                    }
                    Some(file) => file.write_all(&chunk.bytes).await?,
                    None => said.extend_from_slice(&chunk.bytes),
                }
                said.drain(..said.len().saturating_sub(SHOWN));
            }
            if let Some(file) = &mut file {
                file.flush().await?;
            }
            Ok::<_, std::io::Error>(())
        };
        copied.await.map_err(|error| error.to_string())?;
        Ok(said)
    }

    /// Also the processes that the shell has started.
    async fn kill(&self, id: &str) {
        let running = self.engine.exec(id).await.ok().filter(|exec| exec.running);
        let mut pids: Vec<_> = running.and_then(|exec| Pid::from_raw(exec.pid.try_into().ok()?)).into_iter().collect();
        while let Some(pid) = pids.pop() {
            // These fail if the process has already exited. A stopped one starts no other.
            _ = kill_process(pid, Signal::STOP);
            pids.extend(children(pid));
            _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Runs the commands that an earlier daemon has left in `folder`.
pub async fn run_pending(engine: Arc<dyn Engine>, folder: PathBuf) {
    let all = blocking(move || Ok(PendingHook::load_all(&folder))).await.unwrap_or_default();
    for (PendingHook { container, service, command: after, timeout }, path) in all {
        let hooks =
            Hooks { service, container: String::new(), before: String::new(), dump: String::new(), after, timeout };
        let hooked =
            Hooked { engine: Arc::clone(&engine), container, hooks, volume: String::new(), pending: Some(path) };
        if let Err(error) = hooked.after().await {
            tracing::warn!(error, "the command after an interrupted backup failed");
        }
    }
}

/// The warning for a service that does not run. Data at rest needs none of the other commands.
pub fn skipped_dump(hooks: &Hooks) -> Option<String> {
    (!hooks.dump.is_empty()).then(|| format!("{} made no dump, because it was not running on this data", hooks.service))
}

fn has_pipeline(command: &str) -> bool {
    command.replace("||", "").contains('|')
}

/// Without `pipefail`, `pg_dump | gzip` succeeds when the dump fails. Debian's `sh` lacks it, but its bash has it.
fn in_shell(command: &str) -> Vec<String> {
    const STRICT: &str = r#"for shell in /bin/sh bash; do
        "$shell" -o pipefail -c : 2>/dev/null && exec "$shell" -o pipefail -c "$0"; done; exec /bin/sh -c "$0""#;
    let words: &[&str] =
        if command.contains('|') { &["/bin/sh", "-c", STRICT, command] } else { &["/bin/sh", "-c", command] };
    words.iter().copied().map(str::to_owned).collect()
}

fn children(parent: Pid) -> Vec<Pid> {
    let is_child = |pid: &Pid| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).unwrap_or_default();
        status.lines().any(|line| {
            line.strip_prefix("PPid:").and_then(|id| id.trim().parse().ok()) == Some(parent.as_raw_nonzero())
        })
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)).filter(is_child).collect()
}

impl After {
    /// Returns the first failure.
    pub async fn run(&mut self) -> Result<(), String> {
        let mut result = Ok(());
        while let Some(hooked) = self.0.pop() {
            result = result.and(hooked.after().await);
        }
        result
    }
}

impl Drop for After {
    fn drop(&mut self) {
        if self.0.is_empty() {
            return;
        }
        let hooks = std::mem::take(&mut self.0);
        skep_io::task::spawn(async move {
            for hooked in hooks {
                if let Err(error) = hooked.after().await {
                    tracing::warn!(error, "the command after a cancelled backup failed");
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_fails_with_any_of_its_commands() {
        for (command, succeeds) in [("false | cat", false), ("echo 'a  b' | grep -q 'a  b'", true), ("false", false)] {
            let words = in_shell(command);
            let status = std::process::Command::new(&words[0]).args(&words[1..]).status().unwrap();
            assert_eq!(status.success(), succeeds, "{command}");
        }
    }

    #[test]
    fn a_pipeline_without_pipefail_is_detected() {
        assert_eq!(["dump | gzip", "dump || true"].map(has_pipeline), [true, false]);
        let said = |args: &[String]| std::process::Command::new("/bin/sh").args(args).output().unwrap().stdout;
        assert_eq!(said(&["-c".into(), PIPEFAIL_PROBE.into()]), b"unnoticed\n");
        assert!(said(&in_shell(PIPEFAIL_PROBE)[1..]).is_empty());
    }
}
