//! Quantities (apimachinery `resource.Quantity`): their grammar, their order, and the form in which servers return them.

use serde_json::Value;

const DECIMAL: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const UNIT: i128 = 1_000_000_000;

#[derive(Clone, Copy, PartialEq)]
enum Format {
    Decimal,
    Binary,
    Exponent,
}

/// The amount in billionths, rounded up; `None` if the value is no quantity.
pub fn amount(value: &Value) -> Option<i128> {
    read(value).map(|(amount, _)| amount)
}

/// The shortest text without a fraction: `500m` for 0.5, `1536Mi` for `1.5Gi`.
pub fn canonical(value: &Value) -> Option<String> {
    let (amount, format) = read(value)?;
    if amount == 0 {
        return Some("0".to_owned());
    }
    let reduced = |mut number: i128, base: i128, steps: usize| {
        let mut step = 0;
        while number % base == 0 && step + 1 < steps {
            number /= base;
            step += 1;
        }
        (number, step)
    };
    if format == Format::Binary && amount % UNIT == 0 && amount.abs() >= 1024 * UNIT {
        let (number, step) = reduced(amount / UNIT, 1024, BINARY.len());
        return Some(format!("{number}{}", BINARY[step]));
    }
    let (number, step) = reduced(amount, 1000, DECIMAL.len());
    Some(match exponent_of(step) {
        exponent if format == Format::Exponent && exponent != 0 => format!("{number}e{exponent}"),
        _ => format!("{number}{}", DECIMAL[step]),
    })
}

fn exponent_of(step: usize) -> i32 {
    i32::try_from(step).unwrap_or_default() * 3 - 9
}

fn read(value: &Value) -> Option<(i128, Format)> {
    let text = match value {
        Value::String(text) => text.trim().to_owned(),
        Value::Number(number) => number.to_string(),
        _ => return None,
    };
    let (sign, unsigned) = text.strip_prefix('-').map_or((1, text.trim_prefix('+')), |rest| (-1, rest));
    let (digits, suffix) =
        unsigned.split_at(unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len()));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mantissa: i128 = format!("{whole}{fraction}").parse().ok()?;
    let position = |all: &[&str]| all.iter().position(|known| *known == suffix);
    let (factor, exponent, format) = match (position(&DECIMAL), position(&BINARY)) {
        (Some(step), _) => (1, exponent_of(step), Format::Decimal),
        (None, Some(step)) => (1 << (10 * step), 0, Format::Binary),
        (None, None) => (1, suffix.strip_prefix(['e', 'E'])?.parse::<i16>().ok()?.into(), Format::Exponent),
    };
    let scaled = mantissa.checked_mul(factor)?;
    let shift = exponent + 9 - i32::try_from(fraction.len()).ok()?;
    let power = 10_i128.checked_pow(shift.unsigned_abs())?;
    let amount = if shift >= 0 { scaled.checked_mul(power)? } else { scaled / power + i128::from(scaled % power != 0) };
    Some((sign * amount, format))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// As kube-apiserver 1.34 returns them.
    #[test]
    fn quantities_have_one_form() {
        let written =
            json!([0.5, 1, "1000m", "1.5Gi", "1024Mi", "0.5Ki", "1000M", "12e6", "100e-3", ".1", "-2k", "0Gi"]);
        let shown = ["500m", "1", "1", "1536Mi", "1Gi", "512", "1G", "12e6", "100e-3", "100m", "-2k", "0"];
        assert_eq!(written.as_array().unwrap().iter().filter_map(canonical).collect::<Vec<_>>(), shown);
        for wrong in ["1GB", "1gi", "1K", "", "1 Gi", "1.2.3", "1e", "1e99999", "--1"] {
            assert_eq!(canonical(&json!(wrong)), None, "{wrong}");
        }
    }
}
