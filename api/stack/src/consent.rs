//! An apply that would lose something changes nothing until the user has accepted each loss by its name.

use skep_plan::{Loss, Refusal};
use skep_proto::command_line::quote;

use crate::{Answer, Request};

/// Clients that know nothing of losses show these like any refusal.
pub fn missing(losses: &[Loss], request: &Request) -> Vec<Refusal> {
    losses.iter().filter(|loss| !request.accepted_losses.contains(&loss.name)).map(refusal).collect()
}

fn refusal(Loss { name, text, about }: &Loss) -> Refusal {
    Refusal { about: about.clone(), message: format!("{text}; `--accept-loss {}` accepts that", quote(name)) }
}

impl Answer {
    /// The losses to ask the user about, if nothing else stands in the way.
    pub fn open_losses(&self) -> Vec<&Loss> {
        let open = Vec::from_iter(self.plan.losses.iter().filter(|loss| self.refusals.contains(&refusal(loss))));
        if open.len() == self.refusals.len() { open } else { Vec::new() }
    }
}
