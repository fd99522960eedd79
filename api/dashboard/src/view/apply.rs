//! A Compose file or manifest, and what applying it would change. Only then there is a button to do it.

use std::collections::BTreeSet;

use maud::{Html, html};

use super::command;

/// What the user sent, and what came of it.
#[derive(Debug, Clone, Default)]
pub struct Applied {
    pub text: String,
    pub stack: String,
    pub output: Option<Result<Outcome, String>>,
}

#[derive(Debug, Clone, Default)]
pub struct Outcome {
    pub stack: String,
    /// In the text of `skep apply`.
    pub plan: String,
    pub warnings: Vec<String>,
    /// Identifies the file and its plan.
    pub fingerprint: String,
    /// The user asked to apply another plan than this one.
    pub is_other: bool,
    pub has_changes: bool,
    /// The names of those that need consent.
    pub losses: BTreeSet<String>,
    /// The plan was not only shown.
    pub is_done: bool,
    /// Steps that the leader has yet to take.
    pub pending: usize,
}

const EXAMPLE: &str =
    "services:\n  web:\n    image: skep/whoami\n    ports: [\"8080:80\"]\n    deploy:\n      replicas: 2\n";

pub fn page(applied: &Applied) -> Html {
    let has_changes = matches!(&applied.output, Some(Ok(output)) if !output.is_done && output.has_changes);
    html! {
        h1 { "Apply a file" }
        form.apply method="post" action="/apply" {
            section {
                label.wide-label { "Compose file or Kubernetes manifest"
                    textarea name="text" rows="22" spellcheck="false" required placeholder=(EXAMPLE) { (applied.text) }
                }
                label { "Stack " input name="stack" value=(applied.stack) placeholder="name: in the file" pattern="[a-z0-9][a-z0-9_\\-]*"; }
                button.primary[!has_changes] name="step" value="plan" formnovalidate[has_changes] { "Show changes" }
            }
            section {
                @match &applied.output {
                    None => p.quiet { "Nothing changes before you have seen the plan." },
                    Some(Ok(output)) => {
                        h2 { @if output.is_done { "Submitted" } @else { "Plan" } }
                        (review(output))
                        @if output.pending > 0 { p { "Steps that the cluster is still working on: " (output.pending) } }
                        @if has_changes { button.primary name="step" value="apply" { "Apply these changes" } }
                        @if output.is_done { p { a href={ "/stacks/" (output.stack) "#releases" } { "Watch the release" } } }
                    }
                    Some(Err(error)) => { h2 { "This cannot be applied" } pre.error { (error) }
                        @if skep_stack::is_stack_name(&applied.stack) { p { a href={ "/stacks/" (applied.stack) "?hours=1#variables" } target="_blank" { "Store variables for " (applied.stack) } } }
                    }
                }
                (command("skep apply -f compose.yaml"))
            }
        }
    }
}

/// A plan, and the field that says that the user has seen it. With losses it is only sent after their consent.
pub fn review(outcome: &Outcome) -> Html {
    html! {
        @if outcome.is_other { p { "Nothing was applied, because the plan has changed. This is the new one." } }
        (plan(&outcome.plan))
        @for warning in &outcome.warnings { p.quiet { "Warning: " (warning) } }
        @if !outcome.losses.is_empty() && !outcome.is_done {
            label.error { input type="checkbox" name="seen" value=(outcome.fingerprint) required; " I accept these losses" }
        } @else {
            input type="hidden" name="seen" value=(outcome.fingerprint);
        }
    }
}

/// A line for each object, with its changed fields below it.
fn plan(output: &str) -> Html {
    let look = |line: &str| match line.chars().next() {
        Some('+') => "create",
        Some('~') => "change",
        Some('-') => "remove",
        Some(' ') => "detail",
        _ => "remark",
    };
    html! { ul.plan { @for line in output.lines().filter(|line| !line.is_empty()) {
        li.(look(line)) { (line.trim_start_matches(['+', '~', '-', ' '])) }
    } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plan_with_changes_can_be_applied() {
        let shown = |has_changes, is_done| {
            let output = Some(Ok(Outcome { has_changes, is_done, ..Outcome::default() }));
            page(&Applied { output, ..Applied::default() }).into_string().contains("Apply these changes")
        };
        assert_eq!([shown(true, false), shown(false, false), shown(true, true)], [true, false, false]);
    }
}
