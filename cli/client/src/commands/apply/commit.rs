//! Applies a commit of a followed repository. The leader runs it, confined to the checkout.

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::Args;
use skep_manifest::Stack;
use skep_plan::checkout::PathKind;
use skep_stack::{ResolveImage, Revision};

use super::{ApplyCommand, ApplyOptions, FileFlags, InputFlags, cluster};
use crate::client::Client;
use crate::output::chain;

#[derive(Debug, Args)]
pub struct CommitFlags {
    #[arg(long)]
    stack: String,
    /// Names the commit in the history
    #[arg(long)]
    source: String,
    #[arg(long)]
    file: Vec<PathBuf>,
}

/// Reads the files below the current directory. A commit that fails after it has changed the stack is rolled back.
///
/// # Errors
/// Why it was not deployed, and what the stack has now.
pub async fn apply_commit(flags: CommitFlags, client: &Client) -> anyhow::Result<()> {
    let CommitFlags { stack: name, source, file } = flags;
    let how = ApplyOptions {
        no_prune: false,
        timeout: super::DEFAULT_TIMEOUT.to_owned(),
        ..ApplyOptions::of_deploy(false, false, false, ResolveImage::Changed).quietly(true)
    };
    let inputs = InputFlags::of_repository(name.clone(), file);
    let command =
        ApplyCommand { inputs, how, files: FileFlags::default(), no_build: false, dry_run: false, watch: false };
    let (mut stack, before) = super::read(&command.inputs, client, command.how.how(), Some(&command.how)).await?;
    check_mounts(&mut stack)?;
    let was_partly_replaced = before.as_ref().is_some_and(|before| before.is_partly_replaced);
    let Err(failure) = super::build_and_apply(&command, client, (stack, source.clone()), before).await else {
        return Ok(());
    };
    if crate::client::is_forbidden(&failure) {
        bail!("{}\na repository has the rights of such a token, unless it is followed with --admin", chain(&failure));
    }
    let revisions = cluster::revisions(client, &name).await?;
    let has_changed =
        |last: &Revision| (last.failed && last.source == source) || (last.is_partly_replaced && !was_partly_replaced);
    let Some(sound) = Revision::previous(&revisions).filter(|_| revisions.last().is_some_and(has_changed)) else {
        return Err(failure);
    };
    let undo = async {
        let request = crate::commands::stack::rollback(client, &name, Some(sound.number), false).await?;
        super::apply(client, request, None, &command.how).await
    };
    match undo.await {
        Ok(()) => bail!("{}\nthe stack is back at revision {}", chain(&failure), sound.number),
        Err(error) => {
            bail!("{}\nthe return to revision {} failed too: {}", chain(&failure), sound.number, chain(&error))
        }
    }
}

/// No node has the checkout, so its mounts are storage of the stack. A missing path would become an empty folder.
fn check_mounts(stack: &mut Stack) -> anyhow::Result<()> {
    let Some(checkout) = &mut stack.checkout else { return Ok(()) };
    let repository = std::env::current_dir()?;
    checkout.identity = None;
    checkout.is_commit = true;
    for (written, path) in &mut checkout.paths {
        path.is_large = false;
        let absolute = Path::new(&path.absolute);
        let is_dangling =
            path.kind == PathKind::Missing && absolute.ancestors().any(|part| part.is_symlink() && !part.exists());
        if is_dangling || !absolute.canonicalize().as_deref().unwrap_or(absolute).starts_with(&repository) {
            bail!("the mounted path {written} leads out of the repository; nothing was changed");
        }
    }
    Ok(())
}
