//! The page of a terminal; `ui/term.js` is its screen.

use maud::{Html, html};
use skep_proto::model::Task;

use super::{Context, command, task_name};

pub fn page(cx: &Context<'_>, task: &Task, container: &str) -> Html {
    let node = task.node.and_then(|id| cx.overview().node_of(id)).map_or("", |node| node.name());
    html! {
        h1 { (task_name(task)) " " span.quiet { "on " (node) } }
        div.terminal data-terminal=(container) tabindex="-1" role="group" aria-label="Terminal" {
            noscript { "A terminal needs JavaScript." }
        }
        p.quiet { "Ctrl-Shift-Escape leaves the terminal. The same in your own:" }
        (command(&format!("skep exec -it {} sh", &container[..12.min(container.len())])))
        script src="/term.js" defer {}
    }
}
