//! Pages without the cluster: signing in, errors; and the message about the last action.

use maud::{Html, html};
use skep_proto::model::action::Action;

use super::{button, command, document, mark};

/// The result of an action, with a way back if there is one.
#[derive(Debug, Clone)]
pub struct Note {
    pub command: String,
    pub result: Result<Option<Action>, String>,
    /// In place of "Done", for an action that may still fail.
    pub remark: Option<String>,
}

pub fn note(note: &Note) -> Html {
    let look = match (&note.result, &note.remark) {
        (Err(_), _) => "bad",
        (Ok(_), Some(_)) => "busy",
        (Ok(_), None) => "run",
    };
    html! {
        div.note.(look) role="status" {
            @match &note.result {
                Ok(undo) => {
                    b { (note.remark.as_deref().unwrap_or("Done.")) } " " code { (note.command) }
                    @if let Some(undo) = undo { (button("Undo", undo)) }
                }
                Err(error) => { b { "Failed: " (error) } " " code { (note.command) } }
            }
        }
    }
}

fn alone(title: &str, text: &Html) -> Html {
    let body = html! { main.door #main { (mark()) h1 { (title) } (text) } };
    document(title, "/mark.svg", None, 0, &body)
}

/// The page for browsers without a session.
pub fn sign_in(is_wrong_link: bool) -> Html {
    alone(
        "Sign in",
        &html! {
            @if is_wrong_link { p.error { "This link has been used, or has expired." } }
            p { "Run this on a manager, and open the link that it prints:" }
            (command("skep dashboard"))
        },
    )
}

/// The page of a link that has not been used yet.
pub fn invitation() -> Html {
    alone("Sign in", &html! { p { "This link works once." } form method="post" { button { "Open the dashboard" } } })
}

/// Continues with the proof of the session. After a sign-in it first stores that proof, and who has signed in.
pub fn resume(signed_in: Option<(&str, &str)>) -> Html {
    let (proof, user) = signed_in.unzip();
    html! {
        (maud::DOCTYPE)
        html lang="en" data-proof=[proof] data-user=[user] data-resume {
            head {
                meta charset="utf-8";
                title { "skep" }
                // Without it browsers ask for /favicon.ico.
                link rel="icon" href="/mark.svg";
                link rel="stylesheet" href="/app.css";
                script src="/session.js" {}
            }
            body { noscript { main.door #main { (mark()) p { "The dashboard needs JavaScript." } } } }
        }
    }
}

pub fn error(title: &str, text: &str) -> Html {
    alone(title, &html! { p { (text) } p.links { a #back href="#" { "Back" } a href="/" { "Back to the overview" } } })
}
