//! Lists of CPUs and memory nodes: `0-2,4` (cpuset(7), "List format"). Pure.

use std::collections::BTreeSet;

/// Numbers above this are not read: the kernel knows at most 8192 CPUs, and a range must not fill the memory.
const MAX: u32 = 8192;

/// The numbers in a list; `None` for an invalid one.
pub fn parse(list: &str) -> Option<BTreeSet<u32>> {
    let mut numbers = BTreeSet::new();
    if list.trim().is_empty() {
        return Some(numbers);
    }
    for part in list.trim().split(',') {
        let (first, last) = part.trim().split_once('-').unwrap_or((part.trim(), part.trim()));
        let first: u32 = first.trim().parse().ok()?;
        let last: u32 = last.trim().parse().ok()?;
        if first > last || last > MAX {
            return None;
        }
        numbers.extend(first..=last);
    }
    Some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_numbers_and_ranges() {
        assert_eq!(parse("0-2,4"), Some(BTreeSet::from([0, 1, 2, 4])));
        assert_eq!(parse(""), Some(BTreeSet::new()));
        for wrong in ["a", "2-1", "1,,2", "0-4000000000", "-1"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
