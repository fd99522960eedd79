//! The check of the pauses that copies of volumes need.

use std::collections::BTreeMap;

use skep_engine::volumes::LongPause;
use skep_proto::labels::MAX_PAUSE_LABEL;
use skep_proto::model::doctor::Check;

pub fn judge_pauses(pauses: &BTreeMap<String, LongPause>, has_clones: impl FnOnce() -> bool) -> Option<Check> {
    let (name, pause) = pauses.iter().min_by_key(|(_, pause)| pause.limit.saturating_sub(pause.length))?;
    let [length, limit] = [pause.length, pause.limit].map(|time| time.as_secs_f32());
    let seen = format!(
        "a copy of the volume {name} needed a pause of {length:.1} s, and its backups and standbys fail at {limit:.1} s"
    );
    let remedy = if has_clones() {
        "the volume has many files, or fragmented ones (docs/reference/large-databases.md)"
    } else {
        "on this file system the pause grows with the data: run `skep daemon --volumes-on-xfs SIZE` on the node, which \
         restarts its containers"
    };
    Some(Check::warning("pauses", seen, format!("{remedy}; the volume's label {MAX_PAUSE_LABEL} raises the limit")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_pause_names_the_command_only_where_it_helps() {
        let [length, limit] = [3, 5].map(std::time::Duration::from_secs);
        let pauses = [("db".to_owned(), LongPause { length, limit, at: skep_proto::model::Timestamp(0) })].into();
        let names_it = |clones| judge_pauses(&pauses, || clones).unwrap().advice.contains("--volumes-on-xfs");
        assert_eq!([false, true].map(names_it), [true, false]);
        assert_eq!(judge_pauses(&BTreeMap::new(), || false), None);
    }
}
