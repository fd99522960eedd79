//! The entry points of everything that skep parses. No input may make one panic, hang or exhaust memory.
//!
//! The test below damages valid inputs, the same way in every run. `tests/scripts/fuzz` searches further, guided by coverage.

mod archive;
mod document;
mod gateway;
mod protection;
mod seeds;
mod settings;
mod status;

use skep_core::apply::plan::{Observed, plan};
use skep_docker_json::plan::Shown;
use skep_engine::history::fuzz as log_archive;
use skep_kubernetes::fuzz as kubernetes;
use skep_manager::raft::log::fuzz as raft_log;
use skep_proto::model::stack::plan::How;

/// One parser.
pub struct Target {
    pub name: &'static str,
    /// Parses the input, and uses the result as the product does.
    pub check: fn(&[u8]),
    /// Valid inputs to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

pub const TARGETS: &[Target] = &[
    Target { name: "dockerfile", check: skep_dockerfile::exercise, seeds: seeds::dockerfile },
    Target { name: "compose", check: planned, seeds: seeds::compose },
    Target { name: "interpolation", check: skep_manifest::fuzz::interpolation, seeds: seeds::interpolation },
    Target { name: "manifest", check: planned, seeds: seeds::manifest },
    Target { name: "objects", check: skep_manifest::fuzz::objects, seeds: seeds::objects },
    Target { name: "template", check: skep_proto::template::fuzz, seeds: seeds::template },
    Target { name: "protobuf", check: kubernetes::protobuf, seeds: seeds::protobuf },
    Target { name: "kubernetes-body", check: kubernetes::body, seeds: seeds::body },
    Target { name: "patch", check: kubernetes::patch, seeds: seeds::patch },
    Target { name: "custom-resource", check: kubernetes::custom_resource, seeds: seeds::custom_resource },
    Target { name: "webhook", check: kubernetes::webhook, seeds: seeds::webhook },
    Target { name: "selector", check: kubernetes::selector, seeds: seeds::selector },
    Target { name: "spdy", check: kubernetes::spdy, seeds: seeds::spdy },
    Target { name: "tar", check: archive::check, seeds: archive::seeds },
    Target { name: "mirror", check: mirror, seeds: skep_mirror::fuzz::seeds },
    Target { name: "protection", check: protection::check, seeds: protection::seeds },
    Target { name: "document", check: document::check, seeds: document::seeds },
    Target { name: "task-status", check: status::check, seeds: status::seeds },
    Target { name: "gateway", check: gateway::check, seeds: gateway::seeds },
    Target { name: "settings", check: settings::check, seeds: settings::seeds },
    Target { name: "dns", check: skep_network::dns::exercise_message, seeds: seeds::dns },
    Target { name: "wireguard", check: |input| _ = skep_wireguard::exercise_message(input), seeds: seeds::wireguard },
    Target { name: "log-archive", check: log_archive::check, seeds: log_archive::seeds },
    Target { name: "raft-log", check: raft_log::check, seeds: raft_log::seeds },
];

fn mirror(input: &[u8]) {
    skep_mirror::fuzz::check(input, tempfile::tempdir().expect("there is a temporary directory").path());
}

/// Reads a Compose file or Kubernetes manifests, and plans the stack.
fn planned(bytes: &[u8]) {
    let Some(wanted) = skep_manifest::fuzz::file(bytes) else { return };
    drop(Shown(&plan(&wanted, &Observed::default(), How::default())).to_string());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::{Config, TestRunner};

    use super::*;

    #[derive(Debug, Clone)]
    enum Damage {
        Replace(Index, u8),
        Remove(Index, usize),
        /// Inserts a part of the input elsewhere, several times.
        Repeat {
            from: Index,
            length: usize,
            to: Index,
            times: usize,
        },
    }

    impl Damage {
        fn any() -> impl Strategy<Value = Self> {
            prop_oneof![
                any::<(Index, u8)>().prop_map(|(at, byte)| Self::Replace(at, byte)),
                (any::<Index>(), 1..32usize).prop_map(|(at, length)| Self::Remove(at, length)),
                (any::<Index>(), 1..32usize, any::<Index>(), prop_oneof![Just(1), Just(1000)])
                    .prop_map(|(from, length, to, times)| Self::Repeat { from, length, to, times }),
            ]
        }

        fn apply(&self, input: &mut Vec<u8>) {
            let size = input.len();
            let part = |at: Index, length: usize| at.index(size)..size.min(at.index(size) + length);
            match *self {
                _ if size == 0 => {}
                Self::Replace(at, byte) => input[at.index(size)] = byte,
                Self::Remove(at, length) => drop(input.drain(part(at, length))),
                Self::Repeat { from, length, to, times } => {
                    let repeated = input[part(from, length)].repeat(times);
                    input.splice(part(to, 0), repeated);
                }
            }
        }
    }

    #[test]
    fn no_damaged_input_makes_a_parser_panic() {
        for Target { name, check, seeds } in TARGETS {
            let seeds = seeds();
            assert!(!seeds.is_empty(), "{name} has no seeds");
            seeds.iter().for_each(|seed| check(seed));
            let inputs = (0..seeds.len(), prop::collection::vec(Damage::any(), 1..4));
            let mut runner = TestRunner::new(Config { cases: 200, failure_persistence: None, ..Config::default() });
            let result = runner.run(&inputs, |(seed, damages)| {
                let mut input = seeds[seed].clone();
                damages.iter().for_each(|damage| damage.apply(&mut input));
                check(&input);
                Ok(())
            });
            assert!(result.is_ok(), "{name}: {result:?}");
        }
    }
}
