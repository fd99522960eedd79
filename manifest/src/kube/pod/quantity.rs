//! [Quantities](crate::kube::quantity) as amounts of resources, in the units of a service's spec.

use crate::decode::text;
use crate::kube::quantity::amount;
use crate::problem::Problems;
use crate::yaml::Node;

/// Reads a quantity in thousandths.
pub fn read(node: &Node, what: &str, problems: &mut Problems) -> Option<i128> {
    let written = text(node, what, problems);
    let value = parse(&written);
    if value.is_none() {
        problems.add(node.location, format!("{what} is a quantity like 500m, 2 or 128Mi, not {written:?}"));
    }
    value
}

/// Parses a quantity into thousandths, rounded up. `None` for an invalid or negative one, or beyond 2^63.
pub fn parse(text: &str) -> Option<i128> {
    let billionths = amount(&text.into())?;
    if billionths < 0 {
        return None;
    }
    let thousandths = billionths / 1_000_000 + i128::from(billionths % 1_000_000 != 0);
    (thousandths <= i128::from(i64::MAX) * 1000).then_some(thousandths)
}

/// Converts thousandths to whole units, rounded up.
pub fn units(thousandths: i128) -> i64 {
    i64::try_from(thousandths / 1000 + i128::from(thousandths % 1000 != 0)).unwrap_or(i64::MAX)
}

/// Converts thousandths of a CPU to nano-CPUs.
pub fn nano(thousandths: i128) -> i64 {
    i64::try_from(thousandths.saturating_mul(1_000_000)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_formats_of_quantities_are_read() {
        let rows = [
            ("500m", 500),
            ("0.5", 500),
            ("2", 2000),
            ("1.5", 1500),
            ("128Mi", 128_000 << 20),
            ("1G", 1_000_000_000_000),
            ("1e3", 1_000_000),
            ("1e-3", 1),
            ("1Gi", 1000 << 30),
            ("100n", 1),
            (".5", 500),
            ("2E", 2_000_000_000_000_000_000_000),
            ("1Ei", 1000 << 60),
            ("2E3", 2_000_000),
        ];
        for (text, expected) in rows {
            assert_eq!(parse(text), Some(expected), "{text}");
        }
        for wrong in
            ["", "m", "1x", "-1", "1.2.3", "1e99", "99999999999999999999", "1 Mi", "0x10", "9999999999999999Pi"]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
        assert_eq!((units(1500), nano(250)), (2, 250_000_000));
    }
}
