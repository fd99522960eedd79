//! Reports as messages of `skep.dispatch`. What cannot be read is left out: a later release may send more.

use bytes::Bytes;
use skep_proto::model::{NodeId, TaskId};
use skep_wire::dispatch as wire;
use skep_wire::dispatch::fact::Kind;

use super::facts::{Difference, Fact, ForLeader, Report};
use crate::dispatcher::streams::relay::{id_bytes, id_of};

impl From<&Report> for wire::ReportResponse {
    fn from(report: &Report) -> Self {
        let usage = report.for_leader.usage.iter();
        Self {
            number: report.number,
            complete: report.is_complete,
            index: report.index,
            added: report.facts.added.iter().copied().map(encode).collect(),
            removed: report.facts.removed.iter().copied().map(encode).collect(),
            heard: report.for_leader.heard.iter().map(|node| id_bytes(node.0)).collect(),
            usage: usage
                .map(|(node, usage)| wire::NodeUsage { node: id_bytes(node.0), usage: Some(usage.into()) })
                .collect(),
        }
    }
}

impl From<wire::ReportResponse> for Report {
    fn from(report: wire::ReportResponse) -> Self {
        let facts = |facts: &[wire::Fact]| facts.iter().filter_map(decode).collect();
        let usage = |one: wire::NodeUsage| Some((NodeId(id_of(&one.node)?), one.usage?.try_into().ok()?));
        Self {
            number: report.number,
            is_complete: report.complete,
            index: report.index,
            facts: Difference { added: facts(&report.added), removed: facts(&report.removed) },
            for_leader: ForLeader {
                heard: report.heard.iter().filter_map(|node| id_of(node)).map(NodeId).collect(),
                usage: report.usage.into_iter().filter_map(usage).collect(),
            },
        }
    }
}

fn encode(fact: Fact) -> wire::Fact {
    let number = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
    let (kind, first, second) = match fact {
        Fact::Session(node, instance) => (Kind::Session, node.0, number(instance)),
        Fact::Routes(node, session) => (Kind::Routes, node.0, number(session)),
        Fact::Held(task) => (Kind::Held, task.0, Bytes::new()),
        Fact::Busy(task, node) => (Kind::Busy, task.0, id_bytes(node.0)),
        Fact::Unready(node, task) => (Kind::Unready, node.0, id_bytes(task.0)),
        Fact::Announced(node, key) => (Kind::Announced, node.0, Bytes::copy_from_slice(&key)),
        Fact::Lacks(subject, node) => (Kind::Lacks, subject.0, id_bytes(node.0)),
    };
    wire::Fact { kind: kind.into(), first: id_bytes(first), second }
}

fn decode(fact: &wire::Fact) -> Option<Fact> {
    let first = id_of(&fact.first)?;
    let second = &fact.second[..];
    let number = || Some(u64::from_be_bytes(second.try_into().ok()?));
    Some(match fact.kind() {
        Kind::Session => Fact::Session(NodeId(first), number()?),
        Kind::Routes => Fact::Routes(NodeId(first), number()?),
        Kind::Held => Fact::Held(TaskId(first)),
        Kind::Busy => Fact::Busy(TaskId(first), NodeId(id_of(second)?)),
        Kind::Unready => Fact::Unready(NodeId(first), TaskId(id_of(second)?)),
        Kind::Announced => Fact::Announced(NodeId(first), second.try_into().ok()?),
        Kind::Lacks => Fact::Lacks(NodeId(first), NodeId(id_of(second)?)),
        Kind::Unspecified => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_fact_is_read_as_it_was_written_or_not_at_all(
            kind in 0..9, first in any::<u128>(), length in prop::sample::select(vec![0, 7, 8, 16, 32]), byte in any::<u8>()
        ) {
            let written = wire::Fact { kind, first: id_bytes(first), second: vec![byte; length].into() };
            let expected = [None, Some(8), Some(8), Some(length), Some(16), Some(16), Some(32), Some(16), None];
            let read = decode(&written);
            prop_assert_eq!(read.is_some(), expected[usize::try_from(kind).unwrap()] == Some(length));
            prop_assert_eq!(read.and_then(|fact| decode(&encode(fact))), read);
        }
    }
}
