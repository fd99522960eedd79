//! Sizes and durations as Docker's users write them.

use std::time::Duration;

/// Parses `1048576`, `64m`, `1.5g` or `10 MiB` into bytes. All units are powers of 1024 (go-units, `RAMInBytes`).
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = split_number(text.trim_prefix('+'));
    let unit = unit.trim().to_ascii_lowercase();
    let prefix = unit.trim_end_matches("ib").trim_end_matches('b');
    let power = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == prefix)?;
    u64::try_from(scale(number, 1 << (10 * power))?).ok()
}

/// Parses `500ms`, `1.5h` or `1m30s` (Go, `time.ParseDuration`). Negative durations are refused.
pub fn parse_duration(text: &str) -> Option<Duration> {
    const SECOND: u64 = 1_000_000_000;
    let mut rest = text.trim_prefix('+');
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let mut nanos = 0_u128;
    loop {
        let (number, tail) = split_number(rest);
        let (unit, tail) = tail.split_at(tail.find(is_of_number).unwrap_or(tail.len()));
        let factor = match unit {
            "ns" => 1,
            // The micro sign and the Greek letter.
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND,
            "m" => 60 * SECOND,
            "h" => 3600 * SECOND,
            _ => return None,
        };
        nanos = nanos.checked_add(scale(number, factor)?)?;
        if tail.is_empty() {
            let seconds = nanos / u128::from(SECOND);
            let fraction = nanos % u128::from(SECOND);
            return Some(Duration::new(seconds.try_into().ok()?, fraction.try_into().ok()?));
        }
        rest = tail;
    }
}

/// As [`parse_duration`], and also `5min`, `1h 30m` and `PT5S`, which skep accepts in flags and in `HEALTHCHECK`.
pub fn parse_lenient_duration(text: &str) -> Option<Duration> {
    parse_duration(text).or_else(|| text.parse::<jiff::SignedDuration>().ok()?.try_into().ok())
}

/// A duration in a setting: also `1d`, `2 weeks`, `1w2d` and `1y`. A day has 24 hours, and a year 365 days.
pub fn parse_typed_duration(text: &str) -> Option<Duration> {
    let mut total = Duration::ZERO;
    let mut rest = text;
    loop {
        let (number, tail) = split_number(rest);
        let tail = tail.trim_start();
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(tail.len()));
        let days = match unit.to_ascii_lowercase().as_str() {
            "d" | "day" | "days" => 1,
            "w" | "week" | "weeks" => 7,
            "y" | "year" | "years" => 365,
            // `1M` could be a month.
            _ if unit == "M" => return None,
            _ => break,
        };
        let seconds = scale(number, days * 86_400)?.try_into().ok()?;
        total = total.checked_add(Duration::from_secs(seconds))?;
        if tail.is_empty() {
            return Some(total);
        }
        rest = tail.trim_start();
    }
    let time = parse_lenient_duration(rest).or_else(|| parse_lenient_duration(&rest.to_ascii_lowercase()))?;
    total.checked_add(time)
}

/// A duration that may be negative: `-1h30m`, `2 days`, `P1D`. A day has 24 hours.
pub fn parse_signed_duration(text: &str) -> Option<jiff::SignedDuration> {
    if text == "0" {
        return Some(jiff::SignedDuration::ZERO);
    }
    text.parse::<jiff::Span>().ok()?.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()
}

/// The shortest text in whole units that [`parse_duration`] reads: `1h30m`, `500ms`.
pub fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let nanos = u64::from(duration.subsec_nanos());
    let parts = [
        (seconds / 3600, "h"),
        (seconds / 60 % 60, "m"),
        (seconds % 60, "s"),
        (nanos / 1_000_000, "ms"),
        (nanos % 1_000_000, "ns"),
    ];
    let text: String = parts.iter().filter(|(count, _)| *count > 0).map(|(n, unit)| format!("{n}{unit}")).collect();
    if text.is_empty() { "0s".into() } else { text }
}

/// Parses `true`, `yes`, `on` and their opposites, in any case.
pub fn parse_flag(text: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 3]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    is_one_of(["true", "yes", "on"]).then_some(true).or(is_one_of(["false", "no", "off"]).then_some(false))
}

fn is_of_number(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_of_number(c)).unwrap_or(text.len()))
}

/// Multiplies a decimal number by `factor` and rounds down. As in Go, only the fraction is computed in floating point.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the product is between 0 and `factor`")]
fn scale(number: &str, factor: u64) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
        return None;
    }
    let digits = |text: &str| if text.is_empty() { Some(0) } else { text.parse::<u64>().ok() };
    let fraction = &fraction[..fraction.len().min(19)];
    let divisor = 10_u64.pow(fraction.len().try_into().ok()?);
    let part = digits(fraction)? as f64 * (factor as f64 / divisor as f64);
    Some(u128::from(digits(whole)?) * u128::from(factor) + part as u128)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The values are those of go-units' `TestRAMInBytes`.
    #[test]
    fn sizes_are_read_as_in_docker() {
        let rows = [
            (&["32", "32b", "32B", "32.3"][..], 32),
            (&["32k", "32K", "32kb", "32Kb", "32Kib", "32KIB"], 32 << 10),
            (&["32Mb"], 32 << 20),
            (&["32Gb"], 32 << 30),
            (&["32Tb"], 32 << 40),
            (&["32Pb", "32PB", "32P"], 32 << 50),
            (&["32.3 mb"], 33_869_004),
            (&["0.3MB"], 314_572),
        ];
        for (texts, bytes) in rows {
            texts.iter().for_each(|text| assert_eq!(parse_size(text), Some(bytes), "{text}"));
        }
        for wrong in ["", "hello", "-32", " 32 ", "32m b", "32bm", "m", "1.2.3", "9999999p"] {
            assert_eq!(parse_size(wrong), None, "{wrong}");
        }
    }

    /// The values are those of Go's `TestParseDuration`.
    #[test]
    fn durations_are_read_as_in_go() {
        let rows = [
            ("0", 0),
            ("5.s", 5_000_000_000),
            (".5s", 500_000_000),
            ("1.004s", 1_004_000_000),
            ("100.00100s", 100_001_000_000),
            ("12\u{b5}s", 12_000),
            ("12\u{3bc}s", 12_000),
            ("10.5s4m", 250_500_000_000),
            ("1h2m3s4ms5us6ns", 3_723_004_005_006),
            ("39h9m14.425s", 140_954_425_000_000),
            ("0.3333333333333333333h", 1_200_000_000_000),
            ("9007199254740993ns", (1 << 53) + 1),
            ("9223372036854775.807us", (1 << 63) - 1),
            ("0.100000000000000000000h", 360_000_000_000),
            ("0.830103483285477580700h", 2_988_372_539_827),
        ];
        for (text, nanos) in rows {
            assert_eq!(parse_duration(text), Some(Duration::from_nanos(nanos)), "{text}");
        }
        for wrong in ["", "3", "-", "s", ".", "-.", ".s", "+.s", "1d", "-1s", "5min"] {
            assert_eq!(parse_duration(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn lenient_durations_may_have_words_and_spaces() {
        for text in ["1m30s", "30s1m", "1min 30sec", "PT90S"] {
            assert_eq!(parse_lenient_duration(text), Some(Duration::from_secs(90)), "{text}");
        }
        assert_eq!(parse_lenient_duration("-1s"), None);
    }

    #[test]
    fn typed_durations_may_have_days_weeks_and_years() {
        let day = 86_400;
        let rows =
            [("1d", day), ("1.5 days", day * 3 / 2), ("1d12h", day * 3 / 2), ("2w", 14 * day), ("1Y", 365 * day)];
        for (text, seconds) in
            rows.into_iter().chain([("1w2d3m", 9 * day + 180), ("5min", 300), ("2H", 7200), ("90s", 90)])
        {
            assert_eq!(parse_typed_duration(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        for wrong in ["", "d", "7", "-1d", "1M", "1d1", "99999999999999999y"] {
            assert_eq!(parse_typed_duration(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn signed_durations_may_be_negative_and_have_days() {
        for (text, hours) in [("0", 0), ("-2h", -2), ("2 days", 48)] {
            assert_eq!(parse_signed_duration(text), Some(jiff::SignedDuration::from_hours(hours)), "{text}");
        }
        assert_eq!(parse_signed_duration("1 month"), None);
    }

    proptest! {
        #[test]
        fn a_formatted_duration_is_read_back(seconds: u64, nanos in 0..1_000_000_000_u32) {
            let duration = Duration::new(seconds, nanos);
            prop_assert_eq!(parse_duration(&format_duration(duration)), Some(duration));
        }

        #[test]
        fn parsing_never_panics(text in "([0-9]{0,24}\\.?[0-9]{0,24}(h|d|y|ns|p|kib|é| )?){0,3}") {
            let _ = (parse_size(&text), parse_lenient_duration(&text), parse_typed_duration(&text));
        }
    }
}
