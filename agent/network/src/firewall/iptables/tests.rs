use super::*;

const FREE: &str = "-P INPUT ACCEPT\n-P FORWARD ACCEPT\n-P OUTPUT ACCEPT\n";
const DOCKER: &str = "-P INPUT ACCEPT
-P FORWARD DROP
-P OUTPUT ACCEPT
-N DOCKER
-N DOCKER-USER
-A FORWARD -j DOCKER-USER
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A DOCKER-USER -j RETURN
";
const UFW: &str = "-P INPUT DROP
-P FORWARD DROP
-N ufw-before-forward
-N ufw-user-forward
-N ufw-after-logging-forward
-N ufw-reject-forward
-N ufw-user-input
-A INPUT -j ufw-before-input
-A INPUT -j ufw-after-logging-input
-A FORWARD -j ufw-before-forward
-A FORWARD -j ufw-after-logging-forward
-A FORWARD -j ufw-reject-forward
-A ufw-before-forward -j ufw-user-forward
-A ufw-before-input -j ufw-not-local
-A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN
-A ufw-not-local -j DROP
-A ufw-after-logging-forward -m limit --limit 3/min --limit-burst 10 -j LOG --log-prefix \"[UFW BLOCK] \"
";

fn names() -> LinkNames {
    LinkNames::new("sk")
}

fn position(text: &str) -> Option<(String, usize)> {
    let wanted = Filter::parse(text).wanted(&names(), &[]);
    wanted.jumps.get(FORWARD).map(|places| places[0].clone())
}

fn at(chain: &str, rule: usize) -> Option<(String, usize)> {
    Some((chain.to_owned(), rule))
}

#[test]
fn a_host_that_drops_nothing_gets_no_rule() {
    assert_eq!(Filter::parse(FREE).wanted(&names(), &[]), SkepRules::default());
    assert_eq!(position(&format!("{FREE}-A FORWARD -s 203.0.113.7/32 -j DROP\n")), None);
    assert_eq!(position("-P FORWARD DROP\n-A FORWARD -j ACCEPT\n"), None);
}

#[test]
fn our_rules_follow_all_other_rules_and_precede_the_one_that_drops_the_rest() {
    assert_eq!(position(DOCKER), at("FORWARD", 3));
    assert_eq!(position(&format!("{DOCKER}-A FORWARD -p tcp -m tcp --dport 25 -j DROP\n")), at("FORWARD", 4));
    let last = "-A FORWARD -i eth0 -j ACCEPT\n-A FORWARD -j REJECT --reject-with icmp-host-prohibited\n";
    assert_eq!(position(&format!("{FREE}{last}")), at("FORWARD", 1));
    // In a chain of its own, as in many scripts.
    let own =
        "-N forwarding\n-A FORWARD -j forwarding\n-A forwarding -s 192.0.2.0/24 -j ACCEPT\n-A forwarding -j DROP\n";
    assert_eq!(position(&format!("{FREE}{own}")), at("forwarding", 1));
}

#[test]
fn ufw_does_not_log_allowed_packets_as_blocked() {
    assert_eq!(position(UFW), at("FORWARD", 1));
    let wanted = Filter::parse(UFW).wanted(&names(), &[]);
    assert_eq!(wanted.jumps[INPUT], [("INPUT".to_owned(), 1)]);
    let open = ["-i sk-wg -p udp -m udp --dport 4790 -j ACCEPT", "-i sk-wg -p tcp -m tcp --dport 2378 -j ACCEPT"];
    let api = "-i sk-+ -p tcp -m tcp --dport 6443 -j ACCEPT";
    assert_eq!(wanted.chains[INPUT], [open[0], open[1], api]);
}

#[test]
fn ports_that_ufw_denies_are_also_denied_as_published_ports() {
    let published =
        |rules: &str| Filter::parse(&format!("{UFW}{rules}")).wanted(&names(), &[]).chains.remove(PUBLISHED);
    let allowed = "-A ufw-user-input -s 192.0.2.0/24 -p tcp -m tcp --dport 8080 -j ACCEPT\n";
    assert_eq!(published(allowed), None);
    let denied =
        "-A ufw-user-input -p tcp -m multiport --dports 8080,9000:9010 -m comment --comment \"no \\\"web\\\"\" -j DROP
-A ufw-user-input -s 203.0.113.7/32 -j REJECT --reject-with icmp-port-unreachable
-A ufw-user-input -d 198.51.100.1/32 -p udp -m udp --dport 53 -j DROP
-A ufw-user-input -p tcp -m tcp --dport 22 -m conntrack --ctstate NEW -m recent --set --name DEFAULT --rsource
";
    let wanted = [
        "-s 192.0.2.0/24 -p tcp -m conntrack --ctorigdstport 8080 -j ACCEPT",
        "-p tcp -m conntrack --ctorigdstport 8080 -j DROP",
        "-p tcp -m conntrack --ctorigdstport 9000:9010 -j DROP",
        "-s 203.0.113.7/32 -j REJECT",
        "-m conntrack --ctorigdst 198.51.100.1/32 -p udp -m conntrack --ctorigdstport 53 -j DROP",
    ];
    assert_eq!(published(&format!("{allowed}{denied}")).unwrap(), wanted);
}

#[test]
fn our_rules_are_moved_back_to_their_place_and_can_be_removed() {
    let filter = Filter::parse(DOCKER);
    let script = filter.script(&filter.wanted(&names(), &[]));
    let wanted = "*filter
:SKEP-FORWARD - [0:0]
-A SKEP-FORWARD -i sk-+ -j ACCEPT
-A SKEP-FORWARD -o sk-+ -j ACCEPT
-I FORWARD 4 -m comment --comment \"skep: traffic of its containers\" -j SKEP-FORWARD
COMMIT
";
    assert_eq!(script, wanted);
    let ours = "-N SKEP-FORWARD
-A FORWARD -m comment --comment \"skep: traffic of its containers\" -j SKEP-FORWARD
-A SKEP-FORWARD -i sk-+ -j ACCEPT
-A SKEP-FORWARD -o sk-+ -j ACCEPT
";
    let done = Filter::parse(&format!("{DOCKER}{ours}"));
    assert_eq!(done.skep_rules(), done.wanted(&names(), &[]));
    // A rule that an administrator appended must come first.
    let later = Filter::parse(&format!("{DOCKER}{ours}-A FORWARD -s 203.0.113.7/32 -j DROP\n"));
    assert!(!later.skep_rules().is_placed_as(&later.wanted(&names(), &[])));
    assert!(later.script(&later.wanted(&names(), &[])).contains("-I FORWARD 5 "));
    let removed = "*filter
:SKEP-FORWARD - [0:0]
-D FORWARD -m comment --comment \"skep: traffic of its containers\" -j SKEP-FORWARD
-X SKEP-FORWARD
COMMIT
";
    assert_eq!(done.script(&SkepRules::default()), removed);
}

#[test]
fn damaged_text_contains_no_rule() {
    for text in ["", "-A", "-A FORWARD", "-P FORWARD", "FORWARD \"", "-A FORWARD -j", "-A ufw-user-input -m \\"] {
        let filter = Filter::parse(text);
        assert!(filter.skep_rules().is_empty(), "{text}");
        let _ = filter.script(&filter.wanted(&names(), &[]));
    }
}
