//! Stacks that were given to a token, a repository or an account, and that share something with another stack.

use skep_core::ownership::Conflict;
use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::stack::rights::flags;

use crate::overview::Overview;

pub fn find(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.conflicts.iter().map(|Conflict { stack, what, rights }| Finding {
        outcome: Outcome::Warning,
        topic: format!("owner-{stack}"),
        problem: format!("The stack {stack} uses {what}"),
        cause: format!("It keeps running, but whoever may deploy {stack} reaches another stack's visitors or data."),
        advice: vec![
            Advice::text("Give one of the stacks a host or a volume of its own"),
            Advice::command("Or approve it", format!("skep stack rights {} {}", quote(stack), flags(rights))),
        ],
        ..Finding::new(Code::OwnershipConflict, Object::Stack(stack.clone()))
    })
}
