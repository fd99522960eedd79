//! The variables of a stack. Only admins and the stack's developers see this section.

use maud::{Html, html};
use skep_proto::command_line::quote;

use super::Past;
use crate::live::piece;
use crate::view::apply::{Outcome, review};
use crate::view::{Context, command, concealed};

/// It may hold a password, and so has no `Debug`.
pub struct Change {
    pub stack: String,
    pub name: String,
    /// `None` removes the variable.
    pub value: Option<String>,
}

impl Change {
    /// The command that does the same, without the value.
    pub fn command(&self) -> String {
        let Self { stack, name, value } = self;
        match value {
            Some(_) => format!("skep env set --stack {stack} {}=…", quote(name)),
            None => format!("skep env unset --stack {stack} {}", quote(name)),
        }
    }
}

pub fn section(cx: &Context<'_>, past: &Past) -> Html {
    let list = html! {
        div #variable-list { @match &past.variables {
            Err(error) => p.error { (error) },
            Ok(all) => dl { @for (name, value) in all {
                dt { code { (name) } }
                dd { (concealed(&html! { code { (value) } })) (removal(&past.stack, name)) }
            } },
        } }
    };
    html! { @if cx.may_deploy() {
        section #variables {
            h2 { "Variables" }
            (piece("variable-list", &list))
            form.row method="post" action=(address(&past.stack)) {
                input name="name" required placeholder="NAME" aria-label="Name" autocomplete="off" spellcheck="false";
                input name="value" required type="password" placeholder="value" aria-label="Value" autocomplete="new-password";
                button { "Set…" }
            }
            (command(&format!("skep env set --stack {} NAME=VALUE", quote(&past.stack))))
        }
    } }
}

fn removal(stack: &str, name: &str) -> Html {
    html! { form.inline method="post" action=(address(stack)) {
        input type="hidden" name="name" value=(name);
        button name="unset" value="true" aria-label={ "Remove " (name) } { "Remove…" }
    } }
}

/// The plan of a change, and only with it the button.
pub fn planned(change: &Change, outcome: &Result<Outcome, String>) -> Html {
    let Change { stack, name, value } = change;
    html! {
        h1 { @if value.is_some() { "Set " } @else { "Remove " } (name) " of " (stack) }
        form.apply method="post" action=(address(stack)) { section {
            @match outcome {
                Err(error) => { p { "Nothing was changed." } pre.error { (error) } }
                Ok(outcome) => {
                    (review(outcome))
                    input type="hidden" name="name" value=(name);
                    @if let Some(value) = value {
                        input type="hidden" name="value" value=(value);
                        button.primary { @if outcome.has_changes { "Set and release" } @else { "Set" } }
                    } @else {
                        button.danger name="unset" value="true" { "Delete the stored value for good" }
                    }
                }
            }
            (command(&change.command()))
            p { a href={ "/stacks/" (stack) "?hours=1#variables" } { "Back to the stack" } }
        } }
    }
}

fn address(stack: &str) -> String {
    format!("/stacks/{stack}/variables")
}
