//! The variables of a stack. Only admins see this section.

use maud::{Html, html};
use skep_proto::command_line::quote;
use skep_proto::model::role::Role;

use super::{Past, form};
use crate::live::piece;
use crate::view::{Context, command, concealed};

pub fn section(cx: &Context<'_>, past: &Past) -> Html {
    let list = html! {
        div #variable-list { @match &past.variables {
            Err(error) => p.error { (error) },
            Ok(all) => dl { @for (name, value) in all { dt { code { (name) } } dd { (concealed(&html! { code { (value) } })) } } },
        } }
    };
    html! { @if cx.may(Role::Admin) {
        section #variables {
            h2 { "Variables" }
            (piece("variable-list", &list))
            (form(&past.stack, "set", &html! {
                input name="name" required placeholder="NAME" aria-label="Name" autocomplete="off" spellcheck="false";
                input name="value" type="password" placeholder="value" aria-label="Value" autocomplete="new-password";
                button { "Set and release" }
                button name="unset" value="true" { "Remove" }
            }))
            (command(&format!("skep env set --stack {} NAME=VALUE", quote(&past.stack))))
        }
    } }
}
