//! Quantities as text, with their units.

/// Bytes with a binary unit and two digits at least: `7.3 MiB`, `640 KiB`.
pub fn bytes(n: u64) -> String {
    let units = [(1_u64 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let Some((size, unit)) = units.into_iter().find(|(size, _)| n >= *size) else { return format!("{n} B") };
    // In tenths, so that no float is needed.
    let tenths = u128::from(n) * 10 / u128::from(size);
    if tenths >= 100 || tenths.is_multiple_of(10) {
        format!("{} {unit}", tenths / 10)
    } else {
        format!("{}.{} {unit}", tenths / 10, tenths % 10)
    }
}

/// Nano-CPUs as CPUs with two decimals at most: `0.25`, `4`.
pub fn cpus(nano: i64) -> String {
    let hundredths = nano / 10_000_000;
    let text = format!("{}.{:02}", hundredths / 100, hundredths % 100);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// `1 node`, `1,024 nodes`. The plural has an `s`.
pub fn count(n: usize, noun: &str) -> String {
    format!("{} {noun}{}", number(n), if n == 1 { "" } else { "s" })
}

/// With a comma at each thousand.
pub fn number(n: usize) -> String {
    if n < 1000 { n.to_string() } else { format!("{},{:03}", number(n / 1000), n % 1000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_short() {
        assert_eq!([bytes(0), bytes(1536), bytes(64 << 20), bytes(123 << 30)], ["0 B", "1.5 KiB", "64 MiB", "123 GiB"]);
        assert_eq!([cpus(250_000_000), cpus(4_000_000_000), cpus(0)], ["0.25", "4", "0"]);
        assert_eq!([count(1, "node"), count(10_240, "task")], ["1 node", "10,240 tasks"]);
    }
}
