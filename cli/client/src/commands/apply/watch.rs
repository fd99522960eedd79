//! `skep apply --watch`: applies again when the manifests, the sources of their builds or the sent files change.
//!
//! Sources are compared by the names, sizes and times of their files. That needs no support of the file system, so it also
//! works for network shares and folders of virtual machines.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use http::StatusCode;
use skep_manifest::Stack;
use skep_proto::glob::Ignore;
use skep_proto::model::stack::wanted::checkout::PathKind;
use skep_stack::Request;

use super::interrupt::{self, Interrupt};
use super::{ApplyCommand, build_and_apply, builds, files, read};
use crate::client::{ApiError, Client};
use crate::commands::build::ignored;
use crate::output::Status;

/// Least time between two looks.
const PAUSE: Duration = Duration::from_millis(300);
/// A look at many files takes this part of the time at most.
const SHARE: u32 = 10;

/// What a stack is made of.
#[derive(Clone, Default)]
struct Sources {
    files: Vec<PathBuf>,
    /// Build contexts with the paths of their Dockerfiles.
    folders: Vec<(PathBuf, String)>,
    sent: Vec<files::Source>,
}

/// Applies until the user stops it. What goes wrong is printed: the next change may mend it.
///
/// # Errors
/// When there are no files to watch, and at Ctrl-C.
pub async fn run(command: &ApplyCommand, client: &Client) -> anyhow::Result<()> {
    let files = command.inputs.paths()?;
    ensure!(!files.contains(&PathBuf::from("-")), "--watch needs files: standard input is read only once");
    ensure!(command.files.is_empty(), "--send-files and --keep-data apply to a single run: use them without --watch");
    let mut interrupt = Interrupt::new()?;
    let stopped = || "stopped watching; the services continue to run".to_owned();
    let mut sources = Sources { files, ..Sources::default() };
    loop {
        let read = interrupt.or(read(&command.inputs, client, command.how.how(), command.how.reading()), stopped).await;
        if let Ok((stack, last)) = &read {
            // The apply reports what goes wrong here.
            let sent = files::watched(client, Request::of(stack, String::new(), last.as_ref())).await;
            sources = Sources { sent: sent.unwrap_or(sources.sent), ..Sources::of(command.inputs.paths()?, stack) };
        }
        // From before the build, so that a change during it counts.
        let before = sources.look().await?.0;
        let applied = async {
            let (stack, last) = read?;
            build_and_apply(command, client, stack, command.inputs.names().join(", "), last).await
        };
        let work = async {
            tokio::select! {
                applied = applied => {
                    match applied {
                        Err(error) if error.downcast_ref::<Status>().is_some_and(|status| status.code == interrupt::CODE) => return Err(error),
                        // The apply that was out of date has been stored after all.
                        Err(error) if error.downcast_ref::<ApiError>().is_some_and(|e| e.status == StatusCode::CONFLICT) => return Ok(()),
                        Err(error) => eprintln!("error: {error:#}"),
                        Ok(()) => {}
                    }
                    eprintln!("watching for changes; press Ctrl-C to stop");
                    sources.changed(before).await
                }
                // A build or update that is out of date is not waited for.
                changed = sources.changed(before) => changed,
            }
        };
        interrupt.or(work, stopped).await?;
        eprintln!("the sources have changed");
    }
}

impl Sources {
    fn of(mut files: Vec<PathBuf>, stack: &Stack) -> Self {
        let mut folders = Vec::new();
        for build in stack.parts.services.iter().filter_map(|service| service.build.as_ref()) {
            if !build.is_remote() {
                let context = PathBuf::from(&build.context);
                files.extend(builds::dockerfile(build).map(PathBuf::from));
                folders.push((context, build.dockerfile.clone()));
            }
        }
        let paths = stack.checkout.iter().flat_map(|checkout| checkout.paths.values());
        files.extend(paths.filter(|path| path.kind == PathKind::Missing).map(|path| PathBuf::from(&path.absolute)));
        Self { files, folders, sent: Vec::new() }
    }

    /// Waits until the sources differ from `before`, and then until they rest.
    async fn changed(&self, before: u64) -> anyhow::Result<()> {
        let mut last = before;
        loop {
            let (now, took) = self.look().await?;
            if now != before && now == last {
                return Ok(());
            }
            last = now;
            tokio::time::sleep(PAUSE.max(took * SHARE)).await;
        }
    }

    /// A number that differs when the sources do, and the time that it took.
    async fn look(&self) -> anyhow::Result<(u64, Duration)> {
        let sources = self.clone();
        let look = move || {
            let begun = Instant::now();
            let mut seen = DefaultHasher::new();
            sources.files.iter().for_each(|file| add(file, &mut seen));
            for (folder, dockerfile) in &sources.folders {
                // Whatever is wrong with the patterns, the build reports.
                let ignore = ignored(folder, dockerfile).unwrap_or_default();
                walk(folder, Path::new(""), &ignore, &mut seen);
            }
            sources.sent.iter().for_each(|source| source.look(&mut seen));
            (seen.finish(), begun.elapsed())
        };
        skep_io::task::spawn_blocking(look).await.context("looking at the sources")
    }
}

fn walk(root: &Path, below: &Path, ignore: &Ignore, seen: &mut DefaultHasher) {
    // A folder that vanishes meanwhile is a change that the next look finds.
    let Ok(entries) = std::fs::read_dir(root.join(below)) else { return };
    let mut names: Vec<_> = entries.flatten().map(|entry| entry.file_name()).collect();
    names.sort_unstable();
    for name in names {
        let path = below.join(name);
        let is_excluded = ignore.excludes(path.as_os_str().as_encoded_bytes());
        let whole = root.join(&path);
        if !is_excluded {
            add(&whole, seen);
        }
        let is_folder = std::fs::symlink_metadata(&whole).is_ok_and(|found| found.is_dir());
        if is_folder && (!is_excluded || ignore.has_exceptions()) {
            walk(root, &path, ignore, seen);
        }
    }
}

fn add(path: &Path, seen: &mut DefaultHasher) {
    path.hash(seen);
    if let Ok(found) = std::fs::symlink_metadata(path) {
        // Reading a folder may change nothing but its own times.
        let time = if found.is_dir() { (0, 0) } else { (found.mtime(), found.mtime_nsec()) };
        let size = if found.is_dir() { 0 } else { found.size() };
        (found.mode(), size, time).hash(seen);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn only_what_a_build_reads_is_a_change() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::create_dir_all(path("logs/deep")).unwrap();
        fs::write(path(".dockerignore"), "logs\n!logs/deep/keep\n").unwrap();
        fs::write(path("a"), "1").unwrap();
        let sources = Sources { folders: vec![(folder.path().to_owned(), String::new())], ..Sources::default() };
        let look = async || sources.look().await.unwrap().0;
        let first = look().await;
        fs::write(path("logs/x"), "1").unwrap();
        assert_eq!(look().await, first);
        fs::write(path("logs/deep/keep"), "1").unwrap();
        let second = look().await;
        assert_ne!(second, first);
        fs::write(path("a"), "12").unwrap();
        assert_ne!(look().await, second);
        tokio::time::timeout(Duration::from_secs(30), sources.changed(second)).await.unwrap().unwrap();
    }
}
