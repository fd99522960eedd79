//! The filter table of iptables, in the format of `iptables -S`, and the rules that allow the traffic of the node's
//! links. No I/O.
//!
//! Docker, ufw and many administrators drop forwarded packets that no rule accepts. Our rules are inserted behind all
//! other rules and before the one that drops the rest. So a rule of the administrator about a port or a source always
//! takes precedence.

mod closed;

use std::collections::BTreeMap;
use std::fmt::Write;

use skep_proto::model::kube::namespace::API_PORT;

use crate::config::{ENCRYPTED_PORT, LinkNames, PEERS_PORT};

/// Our chains. Each one is called from one of the host's chains.
const FORWARD: &str = "SKEP-FORWARD";
const INPUT: &str = "SKEP-INPUT";
/// ufw's rules about the node's ports, applied to published ports.
const PUBLISHED: &str = "SKEP-PUBLISHED";
const OURS: [&str; 3] = [FORWARD, INPUT, PUBLISHED];
/// Identifies our rules in the host's chains.
const COMMENT: &str = "skep: traffic of its containers";
/// Maximum depth of nested chains; iptables refuses loops.
const DEPTH: usize = 16;

/// The filter table for one IP version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Filter {
    /// Policies of the built-in chains.
    policies: BTreeMap<String, String>,
    /// Rules by chain, without `-A CHAIN`.
    chains: BTreeMap<String, Vec<Rule>>,
}

/// A rule: its text, and its words without quotes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    text: String,
    words: Vec<String>,
}

impl Rule {
    fn parse(text: &str) -> Self {
        Self { text: text.to_owned(), words: words(text) }
    }

    fn target(&self) -> Option<&str> {
        let at = self.words.iter().position(|word| word == "-j" || word == "-g")?;
        self.words.get(at + 1).map(String::as_str)
    }

    /// Whether it applies to every packet: it has no condition except a comment.
    fn is_for_all(&self) -> bool {
        let conditions = self.words.iter().take_while(|word| *word != "-j" && *word != "-g").map(String::as_str);
        matches!(conditions.collect::<Vec<_>>()[..], [] | ["-m", "comment", "--comment", _])
    }

    fn is_ours(&self) -> bool {
        self.target().is_some_and(|target| OURS.contains(&target))
    }
}

/// What happens to a packet that no conditional rule of a chain matches.
#[derive(Debug, Clone, PartialEq, Eq)]
enum End {
    Accepted,
    /// Returned to the calling chain, or for a built-in chain, to its policy.
    Returned,
    /// Dropped by the rule with this index in the chain, not counting our own rules.
    Dropped(String, usize),
}

/// Our rules in a filter table, by chain, and the places from which the host's chains call them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SkepRules {
    chains: BTreeMap<String, Vec<String>>,
    /// By our chain: the calling chain, and the index of the rule in it.
    jumps: BTreeMap<String, Vec<(String, usize)>>,
}

impl SkepRules {
    pub fn is_empty(&self) -> bool {
        self.chains.is_empty() && self.jumps.is_empty()
    }

    /// Also accepts connections to these TCP ports of the node, where the host would drop them.
    pub fn with_ports(mut self, ports: &[u16]) -> Self {
        if let Some(rules) = self.chains.get_mut(INPUT) {
            rules.extend(ports.iter().map(|port| format!("-p tcp -m tcp --dport {port} -j ACCEPT")));
        }
        self
    }

    /// Whether our chains are called from the same places in both.
    pub fn is_placed_as(&self, other: &Self) -> bool {
        self.jumps == other.jumps
    }
}

impl Filter {
    /// Parses the output of `iptables -S`. Unknown lines are skipped.
    pub fn parse(text: &str) -> Self {
        let mut filter = Self::default();
        for line in text.lines() {
            let Some((kind, rest)) = line.split_once(' ') else { continue };
            let (chain, more) = rest.split_once(' ').unwrap_or((rest, ""));
            let rules = filter.chains.entry(chain.to_owned()).or_default();
            match kind {
                "-P" => drop(filter.policies.insert(chain.to_owned(), more.to_owned())),
                "-A" => rules.push(Rule::parse(more)),
                _ => {}
            }
        }
        filter
    }

    /// Our rules in the table.
    pub fn skep_rules(&self) -> SkepRules {
        let mut skep_rules = SkepRules::default();
        for (name, rules) in &self.chains {
            if OURS.contains(&name.as_str()) {
                skep_rules.chains.insert(name.clone(), rules.iter().map(|rule| rule.text.clone()).collect());
                continue;
            }
            for (at, rule) in rules.iter().enumerate().filter(|(_, rule)| rule.is_ours()) {
                let jumps = skep_rules.jumps.entry(rule.target().unwrap_or_default().to_owned()).or_default();
                jumps.push((name.clone(), at));
            }
        }
        skep_rules
    }

    /// The rules needed to allow the traffic of all links that start with the prefix of `names`, and of the links named
    /// in `own`.
    pub fn wanted(&self, names: &LinkNames, own: &[String]) -> SkepRules {
        let mut skep_rules = SkepRules::default();
        let all: Vec<String> = std::iter::once(names.all()).chain(own.iter().cloned()).collect();
        if let Some(position) = self.position("FORWARD") {
            let published = self.published();
            let mut rules = Vec::new();
            if !published.is_empty() {
                let to = |link: &String| format!("! -i {link} -o {link} -m conntrack --ctstate DNAT -j {PUBLISHED}");
                rules.extend(all.iter().map(to));
                skep_rules.chains.insert(PUBLISHED.into(), published);
            }
            rules.extend(all.iter().flat_map(|link| [format!("-i {link} -j ACCEPT"), format!("-o {link} -j ACCEPT")]));
            skep_rules.chains.insert(FORWARD.into(), rules);
            skep_rules.jumps.insert(FORWARD.into(), vec![position]);
        }
        if let Some(position) = self.position("INPUT") {
            let from = names.wireguard();
            let ports = [("udp", ENCRYPTED_PORT), ("tcp", PEERS_PORT)];
            let rules = ports.map(|(kind, port)| format!("-i {from} -p {kind} -m {kind} --dport {port} -j ACCEPT"));
            let api = [format!("-i {} -p tcp -m tcp --dport {API_PORT} -j ACCEPT", names.all())];
            skep_rules.chains.insert(INPUT.into(), rules.into_iter().chain(api).collect());
            skep_rules.jumps.insert(INPUT.into(), vec![position]);
        }
        skep_rules
    }

    /// Input for `iptables-restore --noflush` that changes the table to `wanted` in one step.
    pub fn script(&self, wanted: &SkepRules) -> String {
        let mut script = "*filter\n".to_owned();
        let mut line =
            |text: std::fmt::Arguments<'_>| writeln!(script, "{text}").expect("writing to a String cannot fail");
        let there = self.skep_rules();
        // Declaring a chain empties it.
        there.chains.keys().chain(wanted.chains.keys()).for_each(|chain| line(format_args!(":{chain} - [0:0]")));
        for (chain, rules) in self.chains.iter().filter(|(chain, _)| !OURS.contains(&chain.as_str())) {
            rules.iter().filter(|rule| rule.is_ours()).for_each(|rule| line(format_args!("-D {chain} {}", rule.text)));
        }
        for (chain, rules) in &wanted.chains {
            rules.iter().for_each(|rule| line(format_args!("-A {chain} {rule}")));
        }
        for (ours, places) in &wanted.jumps {
            for (chain, at) in places {
                let jump = format!("-m comment --comment \"{COMMENT}\" -j {ours}");
                line(format_args!("-I {chain} {} {jump}", at + 1));
            }
        }
        for chain in there.chains.keys().filter(|chain| !wanted.chains.contains_key(*chain)) {
            line(format_args!("-X {chain}"));
        }
        script.push_str("COMMIT\n");
        script
    }

    /// Where packets that enter by `chain` need a call to our chain; `None` when they pass without it.
    fn position(&self, chain: &str) -> Option<(String, usize)> {
        match self.end(chain, DEPTH) {
            End::Dropped(chain, at) => Some((chain, at)),
            End::Returned if self.policies.get(chain).is_some_and(|policy| policy != "ACCEPT") => {
                Some((chain.to_owned(), self.others(chain).count()))
            }
            End::Returned | End::Accepted => None,
        }
    }

    fn end(&self, chain: &str, depth: usize) -> End {
        // If a chain returns some packets early, its last rule does not see all of them.
        let returns = |rule: &Rule| !rule.is_for_all() && rule.target() == Some("RETURN");
        if depth < DEPTH && self.others(chain).any(returns) {
            return End::Returned;
        }
        for (at, rule) in self.others(chain).enumerate().filter(|(_, rule)| rule.is_for_all()) {
            match rule.target() {
                Some("DROP" | "REJECT") => return End::Dropped(chain.to_owned(), at),
                Some("ACCEPT") => return End::Accepted,
                Some("RETURN") => return End::Returned,
                // ufw logs the remaining packets as blocked here; packets that we allow must not appear in that log.
                Some(next) if next.starts_with("ufw") && next.contains("-after-logging-") => {
                    return End::Dropped(chain.to_owned(), at);
                }
                Some(next) if depth > 0 && self.chains.contains_key(next) => match self.end(next, depth - 1) {
                    End::Returned => {}
                    end => return end,
                },
                Some(_) | None => {}
            }
        }
        End::Returned
    }

    fn others(&self, chain: &str) -> impl Iterator<Item = &Rule> {
        self.chains.get(chain).into_iter().flatten().filter(|rule| !rule.is_ours())
    }

    /// ufw's rules about the node's ports and about sources, for published ports. Packets to published ports are
    /// forwarded, so they do not pass ufw's chain for incoming packets, and a port that ufw denies would be open. Empty
    /// if ufw denies nothing.
    fn published(&self) -> Vec<String> {
        let user = ["ufw-user-input", "ufw6-user-input"].into_iter().filter_map(|chain| self.chains.get(chain));
        let rules: Vec<String> = user.flatten().flat_map(|rule| for_published(&rule.words)).collect();
        let denies = |rule: &String| !rule.ends_with("-j ACCEPT");
        if rules.iter().any(denies) { rules } else { Vec::new() }
    }
}

/// Translates a rule about incoming packets into one about connections to published ports, which compares the address
/// and port that the client used. Empty if a condition of the rule cannot be translated.
fn for_published(words: &[String]) -> Vec<String> {
    let mut conditions = String::new();
    let mut ports = Vec::new();
    let mut not = "";
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        if word == "!" {
            not = "! ";
            continue;
        }
        let Some(value) = words.next() else { return Vec::new() };
        let not = std::mem::take(&mut not);
        match word {
            "-s" | "-i" | "-p" => conditions += &format!("{not}{word} {value} "),
            "-d" => conditions += &format!("-m conntrack {not}--ctorigdst {value} "),
            "-m" if matches!(value, "tcp" | "udp" | "multiport" | "comment") => {}
            "--comment" => {}
            "--dport" | "--dports" if not.is_empty() => ports.extend(value.split(',')),
            "-j" if matches!(value, "ACCEPT" | "DROP" | "REJECT") => {
                let with = |port: &str| format!("{conditions}{port}-j {value}");
                return match ports.is_empty() {
                    true => vec![with("")],
                    false => ports.iter().map(|port| with(&format!("-m conntrack --ctorigdstport {port} "))).collect(),
                };
            }
            _ => return Vec::new(),
        }
    }
    Vec::new()
}

/// Splits a rule as printed by iptables. Quoted words may contain spaces, and backslashes escape quotes.
fn words(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut word = String::new();
    let mut quoted = false;
    let mut any = false;
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '"' => {
                quoted = !quoted;
                any = true;
            }
            '\\' => word.extend(letters.next()),
            ' ' if !quoted => {
                if any || !word.is_empty() {
                    found.push(std::mem::take(&mut word));
                }
                any = false;
            }
            letter => word.push(letter),
        }
    }
    if any || !word.is_empty() {
        found.push(word);
    }
    found
}

#[cfg(test)]
mod tests;
