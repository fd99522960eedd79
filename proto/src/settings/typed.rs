//! Values as people type them, rewritten to the form that every release reads.

use super::Type;
use crate::model::route::filters::{Syntax, forward_auth};
use crate::model::schedule::Times;
use crate::units::{format_duration, parse_flag, parse_typed_duration};

/// Characters of a host name at most (RFC 1035, section 2.3.4).
const MAX_HOST: usize = 253;

impl Type {
    /// The stored form of a text. `None` if it has that form already, or is invalid.
    pub fn normalised(self, text: &str) -> Option<String> {
        let is_stored = |text: &str| match self {
            Self::Schedule(_) => text == "never" || Times::parse(text).is_ok(),
            _ => self.parse(text).is_some(),
        };
        let stored = match self {
            // This changes only what no release accepts.
            Self::Routes => text.split(',').map(address).collect::<Vec<_>>().join(","),
            Self::Filter(Syntax::AuthUrl) => forward_auth::stored(text)?,
            _ if is_stored(text) => return None,
            _ => self.rewritten(text.trim()).filter(|stored| is_stored(stored))?,
        };
        (stored != text).then_some(stored)
    }

    fn rewritten(self, text: &str) -> Option<String> {
        let list = |text: &str| {
            let items = text.split(|c: char| c == ',' || c.is_whitespace());
            items.filter(|item| !item.is_empty()).collect::<Vec<_>>().join(",")
        };
        Some(match self {
            Self::Flag => parse_flag(text).or_else(|| ["0", "1"].contains(&text).then_some(text == "1"))?.to_string(),
            Self::Number(..) | Self::Integer => text.to_owned(),
            Self::Percent => text.trim_suffix('%').trim_end().to_owned(),
            Self::Seconds => parse_typed_duration(text).filter(|time| time.subsec_nanos() == 0)?.as_secs().to_string(),
            Self::Duration(..) => format_duration(parse_typed_duration(text)?),
            Self::Size | Self::Memory if text.ends_with(['i', 'I']) => format!("{text}B"),
            // A whole number could be a percentage as well.
            Self::Cpu if text.contains('.') => thousandths(text)?,
            Self::Size | Self::Memory | Self::Cpu => text.strip_suffix(" %").map_or(text.into(), |n| format!("{n}%")),
            Self::Choice(_) => text.to_ascii_lowercase(),
            Self::Steps => list(&text.replace('%', " ")),
            Self::Networks => list(text),
            Self::Url => address(text),
            Self::Schedule(_) => match text.to_ascii_lowercase() {
                every if every.starts_with("@every ") => {
                    format!("@every {}", format_duration(parse_typed_duration(text.split_once(' ')?.1)?))
                }
                other => other,
            },
            Self::Filter(_) | Self::Secret(_) | Self::Routes | Self::Text(_) | Self::Mapping { .. } => return None,
        })
    }
}

/// `0.25` as `250m`.
fn thousandths(cpus: &str) -> Option<String> {
    let (whole, fraction) = cpus.split_once('.').filter(|(_, fraction)| fraction.len() <= 3)?;
    Some(format!("{}m", format!("{whole}{fraction:0<3}").parse::<u64>().ok()?))
}

/// A route or URL with its scheme in lower case (RFC 3986, section 3.1), and its host in ASCII (UTS 46).
fn address(text: &str) -> String {
    let (scheme, rest) = text.split_at(text.find("://").filter(|at| text.find('/') > Some(*at)).map_or(0, |at| at + 3));
    let end = [rest.find(['/', ':']), rest.find("->")].into_iter().flatten().min().unwrap_or(rest.len());
    let (host, tail) = rest.split_at(end);
    let name = host.trim().trim_start_matches("*.");
    let is_international = !name.is_ascii() && name.chars().count() <= MAX_HOST;
    let host = match is_international.then(|| url::Host::parse(name)) {
        Some(Ok(url::Host::Domain(ascii))) if !ascii.contains(',') => host.replacen(name, &ascii, 1),
        _ => host.to_owned(),
    };
    format!("{}{host}{tail}", scheme.to_ascii_lowercase())
}
