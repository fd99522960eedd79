//! What a stack would lose, and the way to its standbys, backups and restores.

use maud::{Html, html};
use skep_core::exposure::Exposure;
use skep_proto::command_line::quote;
use skep_proto::model::backup::BackupList;
use skep_proto::model::role::Role;
use skep_proto::model::stack::points::{Stage, Summary, Work};
use skep_proto::quantity::bytes;

use super::form;
use crate::view::{Context, clock, command, when};

/// Backups on one page.
const BACKUPS: usize = 200;

pub fn section(cx: &Context<'_>, stack: &str) -> Html {
    let overview = cx.overview();
    let now = cx.overview().now;
    let exposure = overview.exposures.iter().find(|exposure| exposure.stack == stack);
    let exposure =
        exposure.filter(|one| (!one.data.is_empty() || one.points.job.is_some()) && !overview.previews.contains(stack));
    html! {
        div #protection { @if let Some(exposure) = exposure { section {
            h2 { "Protection" }
            div.wide { table.list.flow {
                thead { tr { th { "Data" } th { "Node" } th { "Lost with its node" } th { "Lost with all nodes" } th { "Verified" } } }
                tbody { @for one in &exposure.data { tr {
                    th scope="row" { (one.name) } td { (one.node) }
                    td data-label="Lost with its node:" { (one.loss_with_node(now)) }
                    td data-label="Lost with all nodes:" { (one.loss_with_cluster(now)) }
                    td data-label=[(!one.verified.is_empty()).then_some("Verified:")] { (one.verifications(now)) }
                } } }
            } }
            (last_job(cx, exposure))
            div.links {
                @if cx.may(Role::Admin) { (buttons(exposure)) }
                @if exposure.protection().is_none() { (command(&format!("skep stack protect {}", quote(stack)))) }
                @if !exposure.has_target { span.quiet { "Backups need a target, which " code { "skep backup-target add" } " sets up." } }
            }
        } } }
    }
}

fn last_job(cx: &Context<'_>, exposure: &Exposure) -> Html {
    html! {
        @if let Some(last) = &exposure.points.history.last { p.quiet { "The last backup was made " (when(last.at)) "." } }
        @if let Some(job) = &exposure.points.job {
            @let what = if matches!(job.work, Work::Restore(_)) { "restore" } else { "backup" };
            @match &job.error {
                _ if job.stage != Stage::Ended => p { i.cell.busy {} " In progress: " (job.activity()) "." },
                Some(error) => p.error { "The last " (what) " has failed" @if cx.may(Role::Admin) { ": " (error) } },
                None if what == "restore" => p.quiet { "The last restore has ended." },
                None => {},
            }
            @if cx.may(Role::Admin) { @for note in &job.notes { p.quiet { "Note: " (note) "." } } }
        }
    }
}

fn buttons(exposure: &Exposure) -> Html {
    let stack = &exposure.stack;
    html! {
        @if exposure.protection().is_none() { (form(stack, "protect", &html! { button { "Protect" } })) }
        @if exposure.has_target && exposure.points.running().is_none() {
            (form(stack, "backup", &html! { button { "Back up now" } }))
            a.button href={ "/stacks/" (stack) "/backups" } { "Restore…" }
        }
    }
}

/// `list` has the recovery points of all stacks, oldest first.
pub fn backups(stack: &str, list: &Result<BackupList, String>) -> Html {
    let all = list.iter().flat_map(|list| list.backups.iter().rev()).filter_map(|one| Some((one, Summary::of(one)?)));
    let own: Vec<_> = all.filter(|(_, summary)| summary.stack == stack).take(BACKUPS).collect();
    html! {
        h1 { "Restore " (stack) }
        @match list {
            Err(error) => p.error { (error) },
            Ok(list) if own.is_empty() => p { "The target " (list.target) " has no backup of it." },
            Ok(list) => (form(stack, "restore", &html! {
                input type="hidden" name="target" value=(list.target);
                @if !list.damaged.is_empty() { p.error { "The target also has damaged backups, which may be newer than these." } }
                div.wide { table.list {
                    thead { tr { @for title in ["Time", "Release", "Size", "ID"] { th { (title) } } } }
                    tbody { @for (backup, summary) in &own { tr {
                        th scope="row" { label { input type="radio" name="point" value=(backup.id) required; " " (clock(backup.at)) } }
                        td { (summary.revision) } td { (bytes(summary.size)) } td { code { (format!("{:.8}", backup.id)) } }
                    } } }
                } }
                p { "The services and the data of " (stack) " will be replaced by those of the backup. The present data will be kept on its node." }
                input name="confirmation" required autocomplete="off" placeholder={ "Type " (stack) } aria-label="The name of the stack";
                button.primary { "Restore" }
            })),
        }
        p.links { (command(&format!("skep stack restore {}", quote(stack)))) a href={ "/stacks/" (stack) } { "Back to the stack" } }
    }
}
