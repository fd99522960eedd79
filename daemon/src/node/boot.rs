//! Tells the boots of a machine apart. The kernel's own id would not do for a node in a container or a lab.

use std::fs;
use std::path::Path;

/// The first call after a boot draws it, since a boot empties `run_dir`. It is 0 if it cannot be kept there.
pub fn number(run_dir: &Path) -> u64 {
    let path = run_dir.join("boot");
    if let Some(known) = fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()) {
        return known;
    }
    let new = rand::random_range(1..=u64::MAX);
    fs::write(&path, new.to_string()).map_or(0, |()| new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_lasts_as_long_as_the_folder() {
        let [before, after] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        assert_eq!(number(before.path()), number(before.path()));
        assert_ne!(number(before.path()), number(after.path()));
        assert_eq!(number(&before.path().join("missing")), 0);
    }
}
