//! The texts of `skep stack following`.

use std::time::Duration;

use skep_proto::model::follow::{Cause, Deployment, Phase};
use skep_proto::text::printable;
use skep_proto::units::format_duration;
use skep_stack::follow::Following;

use crate::output::table::Table;

pub fn all(stacks: &[Following]) {
    let mut table = Table::new(&["STACK", "REPOSITORY", "BRANCH", "COMMIT", "STATUS"]);
    for one in stacks {
        let commit = newest(one).map(|newest| newest.commit.short_id().to_owned()).unwrap_or_default();
        table.row([one.stack.clone(), one.url.clone(), branch(one), commit, status(one)]);
    }
    table.print();
}

pub fn one(one: &Following) {
    let interval = (one.interval > 0).then(|| format_duration(Duration::from_secs(one.interval)));
    let limit = if one.is_admin { "an admin's" } else { "limited to the stack" };
    let mut rows = vec![
        ("Repository", one.url.clone()),
        ("Branch", branch(one)),
        ("Files", one.files.join(", ")),
        ("Builds", if one.no_build { "none" } else { "" }.to_owned()),
        ("Interval", interval.unwrap_or_else(|| "none, only the webhook".to_owned())),
        ("Rights", limit.to_owned()),
        ("Approved", one.rights.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
        ("Variables", one.variables.join(", ")),
        ("Deploy key", one.deploy_key.clone().unwrap_or_default()),
        ("Server keys", one.known_hosts.clone()),
        ("Commit", newest(one).map(commit).unwrap_or_default()),
        ("Status", status(one)),
        ("Unreported", one.status_problem.clone().unwrap_or_default()),
        ("Unreachable", one.unreachable.clone().unwrap_or_default()),
    ];
    if let Some(newest) = newest(one) {
        rows.extend(newest.apply.map(|number| ("Release", number.to_string())));
        rows.extend([("Plan", newest.plan.clone()), ("Warnings", newest.warnings.join("\n"))]);
        rows.extend(newest.cause.iter().map(|cause| ("Cause", cause.to_string())));
        if let Some(failure) = &newest.failure {
            rows.extend([("Failure", failure.clone()), ("Next", next(&one.stack, newest))]);
        }
    }
    for (name, value) in rows {
        let mut label = format!("{name}:");
        value.lines().for_each(|line| println!("{:<13}{}", std::mem::take(&mut label), printable(line)));
    }
}

pub fn commit(Deployment { commit, .. }: &Deployment) -> String {
    match &*commit.author {
        "" => commit.short_id().to_owned(),
        author => format!("{} by {author}: {}", commit.short_id(), commit.subject),
    }
}

/// What follows a failure.
pub fn next(stack: &str, failed: &Deployment) -> String {
    let command = failed.cause.as_ref().unwrap_or(&Cause::Release).command(stack);
    let when = if failed.retry_at.is_some() { "the cluster keeps trying; to try now" } else { "push a commit, or" };
    format!("{when} run: {}", printable(&command))
}

fn newest(one: &Following) -> Option<&Deployment> {
    one.current.as_ref().or(one.last.as_ref())
}

fn branch(one: &Following) -> String {
    if one.branch.is_empty() { "(default)".to_owned() } else { one.branch.clone() }
}

fn status(one: &Following) -> String {
    let word = match (one.current.as_ref().map(|current| current.phase), &one.last) {
        (Some(Phase::Fetching), _) => "in progress: fetching",
        (Some(Phase::Planning), _) => "in progress: planning",
        (Some(Phase::Building), _) => "in progress: building",
        (Some(Phase::Releasing), _) => "in progress: releasing",
        _ if one.is_pending => "in progress",
        _ if one.unreachable.is_some() => "unreachable",
        (_, Some(Deployment { retry_at: Some(_), .. })) => "failed, and is tried again",
        (_, Some(Deployment { failure: Some(_), .. })) => "failed",
        _ if one.replaced_by.is_some() => "rolled back or replaced",
        _ => "deployed",
    };
    one.replaced_by.map_or_else(|| word.to_owned(), |revision| format!("{word}; the stack is at revision {revision}"))
}
