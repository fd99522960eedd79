//! Prints the dry run of a drain or a rebalance.

use skep_proto::model::planned_move::{MoveOutcome, PlannedMove};
use skep_proto::text::printable;

use crate::output::table::Table;

pub fn print(moves: &[PlannedMove]) {
    if moves.is_empty() {
        println!("no task would move");
        return;
    }
    let mut table = Table::new(&["TASK", "NODE", "OUTCOME"]);
    for PlannedMove { service, slot, from, outcome } in moves {
        let task = if *slot == 0 { service.clone() } else { format!("{service}.{slot}") };
        let outcome = match outcome {
            MoveOutcome::Moves { to } => format!("moves to {to}"),
            MoveOutcome::MovesWithVolume { to } => format!("moves to {to} with its volume"),
            MoveOutcome::Stops => "stops".to_owned(),
            MoveOutcome::Finishes => "finishes first".to_owned(),
            MoveOutcome::Stays { why } => format!("stays: {why}"),
        };
        table.row([task, printable(from).into_owned(), printable(&outcome).into_owned()]);
    }
    table.print();
}
