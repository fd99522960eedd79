//! Judges whether containers get the DNS answers that the latest view requires, from queries that were sent in their
//! namespaces.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_proto::model::doctor::Check;

use crate::dns::message::Transport;
use crate::spec::DnsPorts;

/// An expected or received answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The addresses of a name; empty if the name exists without any.
    Addresses {
        /// All received addresses.
        all: BTreeSet<IpAddr>,
        /// Whether the reply was truncated.
        cut: bool,
    },
    NoSuchName,
    /// Another response of the server, in DNS terms.
    Refusal(String),
    /// No reply, with the reason.
    Silence(String),
}

/// A query that was sent as a container sends it and, if the answer was wrong, also directly to the name server's own
/// port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsProbe {
    pub sandbox: String,
    pub name: String,
    pub transport: Transport,
    /// Ports of the name server in the sandbox.
    pub ports: DnsPorts,
    /// The expected answer.
    pub wanted: Reply,
    /// The answer from 127.0.0.11:53.
    pub received: Reply,
    /// The answer from the name server's own port; `None` if it was not queried.
    pub own: Option<Reply>,
}

/// What is broken, in order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// The name server is not running, or hangs.
    Server,
    /// Port 53 is not redirected to the name server.
    Redirect,
    /// The name server has outdated data.
    Stale,
}

impl Reply {
    /// Whether the answer is correct.
    fn fits(&self, wanted: &Self) -> bool {
        match (self, wanted) {
            (Self::Addresses { all, cut: true }, Self::Addresses { all: wanted, .. }) => all.is_subset(wanted),
            (Self::Addresses { all, .. }, Self::Addresses { all: wanted, .. }) => all == wanted,
            _ => self == wanted,
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Addresses { all, .. } if all.is_empty() => "no address".into(),
            Self::Addresses { all, .. } => {
                let listed: Vec<String> = all.iter().take(MAX_LISTED).map(ToString::to_string).collect();
                let more = if all.len() > MAX_LISTED {
                    format!(" and {} more", all.len() - MAX_LISTED)
                } else {
                    String::new()
                };
                listed.join(", ") + &more
            }
            Self::NoSuchName => "no such name".into(),
            Self::Refusal(code) => code.clone(),
            Self::Silence(why) => format!("no answer ({why})"),
        }
    }
}

/// Addresses or containers that a message lists at most.
const MAX_LISTED: usize = 3;

impl DnsProbe {
    pub fn is_right(&self) -> bool {
        self.received.fits(&self.wanted)
    }

    fn fault(&self) -> Option<Fault> {
        if self.is_right() {
            return None;
        }
        Some(match &self.own {
            Some(own) if own.fits(&self.wanted) => Fault::Redirect,
            Some(Reply::Silence(_)) => Fault::Server,
            // Two different wrong answers: port 53 is redirected to another program.
            Some(own) if *own != self.received => Fault::Redirect,
            _ => Fault::Stale,
        })
    }

    fn text(&self, fault: Fault) -> String {
        let (protocol, port) = match self.transport {
            Transport::Udp => ("UDP", self.ports.udp),
            Transport::Tcp => ("TCP", self.ports.tcp),
        };
        let name = &self.name;
        let received = self.received.text();
        let asked =
            format!("{name} asked by {protocol} at 127.0.0.11:53 is {received} instead of {}", self.wanted.text());
        match (fault, &self.own) {
            (Fault::Redirect, Some(own)) => format!("{asked}; the name server's own port {port} says {}", own.text()),
            (Fault::Server, _) => format!("{asked}, and nothing answers at the name server's own port {port}"),
            _ => asked,
        }
    }
}

/// Judges the answers in `containers` of the `total` containers on the node.
pub fn judge(asked: &[DnsProbe], containers: usize, total: usize) -> Vec<Check> {
    let mut checks = Vec::new();
    for fault in [Fault::Server, Fault::Redirect, Fault::Stale] {
        let wrong: Vec<&DnsProbe> = asked.iter().filter(|asked| asked.fault() == Some(fault)).collect();
        let Some(first) = wrong.first() else { continue };
        let affected: BTreeSet<&str> = wrong.iter().map(|asked| asked.sandbox.as_str()).collect();
        let named: Vec<&str> = affected.iter().take(MAX_LISTED).copied().collect();
        let more = if affected.len() > MAX_LISTED {
            format!(" and {} more", affected.len() - MAX_LISTED)
        } else {
            String::new()
        };
        let seen = format!(
            "in {} of {containers} containers asked ({}{more}): {}",
            affected.len(),
            named.join(", "),
            first.text(fault)
        );
        checks.push(Check::failed("answers", seen, advice(fault)));
    }
    if checks.is_empty() {
        let seen = match (containers, total) {
            (0, 0) => "no container uses the name server".to_owned(),
            (containers, total) => {
                format!("{} questions in {containers} of {total} containers answered rightly", asked.len())
            }
        };
        checks.push(Check::ok("answers", seen));
    }
    checks
}

fn advice(fault: Fault) -> &'static str {
    match fault {
        Fault::Server => {
            "the name server (the process skep net) is stopped, hangs or does not serve these containers: look for it \
             (ps, state T is stopped) and in netd.log; after killing it the daemon starts another and sends it all \
             data"
        }
        Fault::Redirect => {
            "the rules that redirect port 53 to the name server are missing or changed in the container's namespace: \
             find what changes rules there (a privileged container, nft flush ruleset); the daemon loads them again \
             within a second, or its log says why not"
        }
        Fault::Stale => {
            "the name server does not have the names of the latest view: look in this node's log for the reason; after \
             killing the process skep net the daemon starts another and sends it all data"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_proto::model::doctor::Outcome;

    fn addresses(last: &[u8]) -> Reply {
        Reply::Addresses { all: last.iter().map(|last| IpAddr::from([10, 0, 1, *last])).collect(), cut: false }
    }

    fn silence() -> Reply {
        Reply::Silence("timed out".into())
    }

    fn asked(wanted: Reply, received: Reply, own: Option<Reply>) -> DnsProbe {
        let ports = DnsPorts { udp: 40001, tcp: 40002 };
        let sandbox = "a".into();
        let name = "web".into();
        let transport = Transport::Udp;
        DnsProbe { sandbox, name, transport, ports, wanted, received, own }
    }

    #[test]
    fn correct_answers_pass() {
        let cut = Reply::Addresses { all: [IpAddr::from([10, 0, 1, 2])].into(), cut: true };
        let right = [
            asked(addresses(&[1]), addresses(&[1]), None),
            asked(addresses(&[1, 2, 3]), cut, None),
            asked(Reply::NoSuchName, Reply::NoSuchName, None),
        ];
        assert_eq!(
            judge(&right, 2, 300),
            [Check::ok("answers", "3 questions in 2 of 300 containers answered rightly")]
        );
        assert_eq!(judge(&[], 0, 0)[0].outcome, Outcome::Ok);
    }

    #[test]
    fn the_broken_part_is_named() {
        let judged = |received: Reply, own: Reply| {
            let check = judge(&[asked(addresses(&[1]), received, Some(own))], 1, 1).remove(0);
            assert_eq!(check.outcome, Outcome::Failed);
            (check.seen, check.advice)
        };
        let (seen, advice) = judged(silence(), silence());
        assert!(
            seen.contains("nothing answers at the name server's own port 40001") && advice.contains("stopped"),
            "{seen}"
        );
        let (seen, advice) = judged(silence(), addresses(&[1]));
        assert!(seen.contains("own port 40001 says 10.0.1.1") && advice.contains("redirect port 53"), "{seen}");
        let (seen, advice) = judged(addresses(&[9]), addresses(&[1]));
        assert!(seen.contains("is 10.0.1.9 instead of 10.0.1.1;") && advice.contains("redirect port 53"), "{seen}");
        let (seen, advice) = judged(addresses(&[9]), addresses(&[9]));
        assert!(
            seen.ends_with("is 10.0.1.9 instead of 10.0.1.1") && advice.contains("does not have the names"),
            "{seen}"
        );
        let (_, advice) = judged(Reply::NoSuchName, Reply::Refusal("SERVFAIL".into()));
        assert!(advice.contains("redirect port 53"));
        let unknown = asked(Reply::NoSuchName, addresses(&[]), Some(addresses(&[])));
        assert!(judge(&[unknown], 1, 1)[0].seen.contains("is no address instead of no such name"));
    }

    #[test]
    fn each_kind_of_fault_is_reported_once_with_the_number_of_containers() {
        let of = |sandbox: &str, own: Reply| DnsProbe {
            sandbox: sandbox.into(),
            ..asked(addresses(&[1]), silence(), Some(own))
        };
        let all: Vec<DnsProbe> = ["a", "b", "c", "d", "e"].map(|sandbox| of(sandbox, silence())).into();
        let checks = judge(&[all, vec![of("f", addresses(&[1]))]].concat(), 6, 6);
        assert_eq!(checks.len(), 2);
        assert!(checks[0].seen.starts_with("in 5 of 6 containers asked (a, b, c and 2 more): "), "{}", checks[0].seen);
        assert!(checks[1].seen.starts_with("in 1 of 6 containers asked (f): "), "{}", checks[1].seen);
    }
}
