//! Groups of managers with faults determined by a seed. Each file checks one invariant.

mod acknowledged_writes;
mod election_safety;
mod linearizable_reads;
mod log_matching;
mod net;
mod run;
mod state_agreement;
