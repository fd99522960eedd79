//! The variables of a stack. Only admins and the stack's developers see this section.

use maud::{Html, html};
use skep_proto::command_line::quote;

use super::{Past, form};
use crate::live::piece;
use crate::view::{Context, command, concealed};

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
            (form(&past.stack, "set", &html! {
                input name="name" required placeholder="NAME" aria-label="Name" autocomplete="off" spellcheck="false";
                input name="value" required type="password" placeholder="value" aria-label="Value" autocomplete="new-password";
                button { "Set and release" }
            }))
            (command(&format!("skep env set --stack {} NAME=VALUE", quote(&past.stack))))
        }
    } }
}

fn removal(stack: &str, name: &str) -> Html {
    let fields = html! {
        input type="hidden" name="name" value=(name);
        button.danger name="unset" value="true" { "Delete the stored value of " (name) " for good" }
    };
    html! { details { summary { "Remove…" } (form(stack, "set", &fields)) } }
}
