//! The text that Compose makes of a value without quotes.
//!
//! Compose reads such a value as a number or a boolean if it can, and prints that as Go does. So `0123` becomes `83`,
//! `1.10` becomes `1.1`, and `True` becomes `true`.

use crate::Problems;
use crate::decode::text;
use crate::yaml::{Node, Value};

/// Go prints a fraction without an exponent if its exponent is in this range.
const PLAIN_EXPONENTS: std::ops::Range<i32> = -4..6;

/// The value of a variable or of a build's argument.
pub fn value(node: &Node, what: &str, problems: &mut Problems) -> String {
    let written = text(node, what, problems);
    if !matches!(node.value, Value::Scalar { quoted: false, .. }) {
        return written;
    }
    if let Some(flag) = boolean(&written) {
        return respelt(node, written, flag.to_string(), problems);
    }
    let Some(number) = whole_number(&written).or_else(|| fraction(&written)) else { return written };
    if number != written {
        let message = format!("this is read as the number {number}, as by Compose: quotes keep the spelling");
        problems.warn(node.location, message);
    }
    respelt(node, written, number, problems)
}

fn respelt(node: &Node, written: String, value: String, problems: &mut Problems) -> String {
    if value != written {
        problems.references_at(node.location).respelt = Some(written);
    }
    value
}

fn boolean(written: &str) -> Option<bool> {
    match written {
        "true" | "True" | "TRUE" => Some(true),
        "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Underscores are ignored in a value that begins like an integer.
fn without_underscores(written: &str) -> Option<String> {
    let is_numeric = written.starts_with(|first: char| first.is_ascii_digit() || "+-".contains(first));
    is_numeric.then(|| written.replace('_', ""))
}

fn whole_number(written: &str) -> Option<String> {
    let plain = without_underscores(written)?.to_ascii_lowercase();
    let unsigned = plain.strip_prefix(['+', '-']).unwrap_or(&plain);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => (8, unsigned),
        _ => (10, unsigned),
    };
    if digits.starts_with('+') {
        return None;
    }
    let magnitude = i128::from(u64::from_str_radix(digits, radix).ok()?);
    let number = if plain.starts_with('-') { -magnitude } else { magnitude };
    (number >= i128::from(i64::MIN)).then(|| number.to_string())
}

fn fraction(written: &str) -> Option<String> {
    let plain = match written {
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return Some("+Inf".to_owned()),
        "-.inf" | "-.Inf" | "-.INF" => return Some("-Inf".to_owned()),
        ".nan" | ".NaN" | ".NAN" => return Some("NaN".to_owned()),
        _ if written.starts_with('.') => written.to_owned(),
        _ => without_underscores(written)?,
    };
    let number = plain.parse::<f64>().ok().filter(|number| number.is_finite())?;
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    let exponent: i32 = exponent.parse().ok()?;
    Some(if PLAIN_EXPONENTS.contains(&exponent) { number.to_string() } else { format!("{mantissa}e{exponent:+03}") })
}

#[cfg(test)]
mod tests {
    use crate::fake::{self, FakeDisk};

    /// Each value, and what `docker compose config` of version 2.40.1 makes of it.
    const OF_COMPOSE: &str = "0123456=42798 010=8 08=8 09.5=9.5 0189=189 00=0 0=0 -0=0 +1=1 -010=-8 0x1F=31 0X1f=31 \
        -0x1F=-31 0o17=15 0b101=5 -0b101=-5 1_000=1000 _1=_1 1__0=10 1_=1 1.10=1.1 1.0=1 1.=1 .5=0.5 -.5=-0.5 +.5=0.5 \
        1e3=1000 1E3=1000 1e+3=1000 1.5e-7=1.5e-07 1e21=1e+21 1e20=1e+20 12345678901234567890=12345678901234567890 \
        123456789012345678901234=1.2345678901234569e+23 9223372036854775808=9223372036854775808 \
        -9223372036854775809=-9.223372036854776e+18 100000000.0=1e+08 0.00001=1e-05 0.0001=0.0001 .inf=+Inf -.INF=-Inf \
        .nan=NaN True=true TRUE=true False=false FALSE=false tRue=tRue yes=yes No=No on=on 12:30=12:30 1.2.3=1.2.3 \
        1_0.5=10.5 0x=0x 0x_1=1 1e=1e 1e400=1e400 12e03=12000 0e123=0 -0.0=-0 123456789.125=1.23456789125e+08 \
        1234567.0=1.234567e+06 20.04=20.04 0.10=0.1";

    fn value_of(environment: &str) -> String {
        let content = format!("services:\n  web:\n    image: x\n    environment:\n      {environment}\n");
        let stack = fake::read(&[("f", &content)], &fake::options(), &FakeDisk::default()).unwrap();
        stack.parts.services[0].spec.task.containers[0].env[0].trim_prefix("A=").to_owned()
    }

    #[test]
    fn a_value_without_quotes_is_that_of_compose() {
        for (written, expected) in OF_COMPOSE.split(' ').filter_map(|pair| pair.split_once('=')) {
            assert_eq!(value_of(&format!("A: {written}")), expected, "{written}");
            assert_eq!(value_of(&format!("A: '{written}'")), written);
            assert_eq!(value_of(&format!("- A={written}")), written);
        }
    }
}
