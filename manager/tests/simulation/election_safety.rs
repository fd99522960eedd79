//! At most one manager leads in a term (raft dissertation, figure 3.2, "Election Safety").

use std::collections::BTreeMap;

use crate::run;

#[test]
fn no_term_has_two_leaders() {
    run::check_seeds("election_safety", |report| {
        assert!(!report.leaderships.is_empty(), "nobody ever led");
        let mut leaders = BTreeMap::new();
        for leadership in &report.leaderships {
            let first = *leaders.entry(leadership.term).or_insert(leadership.member);
            assert_eq!(first, leadership.member, "term {} had two leaders", leadership.term);
        }
    });
}
