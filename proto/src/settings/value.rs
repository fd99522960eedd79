//! The types of settings, and their values in the stored form.

use std::fmt;
use std::time::Duration;

use ipnet::IpNet;

use crate::model::route::filters::Syntax;
use crate::model::route::parse_network;
use crate::units::{format_duration, parse_duration, parse_size};

/// Ranges are inclusive. A text is the description of the value for messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Type {
    Flag,
    Number(u64, u64),
    /// With a sign, in 32 bits.
    Integer,
    Percent,
    Seconds,
    Duration(Duration, Duration),
    Size,
    Choice(&'static [&'static str]),
    /// Ascending percentages.
    Steps,
    /// A share, or thousandths of a CPU.
    Cpu,
    /// A share, or bytes.
    Memory,
    Networks,
    Url,
    Filter(Syntax),
    /// Any text but an empty one.
    Secret(&'static str),
    /// This and the following types have a grammar of their own, which their reader checks.
    Routes,
    Schedule(&'static str),
    Text(&'static str),
    /// An `x-` key: a short form, or a mapping with the options of a family of labels. `renamed` has the keys that are
    /// not named like the label that they set.
    Mapping {
        short: &'static str,
        family: &'static str,
        renamed: &'static [(&'static str, &'static str)],
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value<'a> {
    Flag(bool),
    Number(u64),
    /// The percentage of [`Type::Cpu`] or [`Type::Memory`].
    Share(u64),
    Duration(Duration),
    Steps(Vec<u8>),
    Networks(Vec<IpNet>),
    Text(&'a str),
}

impl Type {
    /// Reads the stored form.
    pub fn parse(self, text: &str) -> Option<Value<'_>> {
        let number =
            |text: &str, least: u64, most: u64| text.parse::<u64>().ok().filter(|n| (least..=most).contains(n));
        let target = |amount: Option<u64>| match text.strip_suffix('%') {
            Some(share) => number(share, 1, 100_000).map(Value::Share),
            None => amount.map(Value::Number),
        };
        match self {
            Self::Flag => text.parse().ok().map(Value::Flag),
            Self::Number(least, most) => number(text, least, most).map(Value::Number),
            Self::Integer => text.parse::<i32>().is_ok().then_some(Value::Text(text)),
            Self::Percent => number(text, 0, 100).map(Value::Number),
            Self::Seconds => number(text, 0, u32::MAX.into()).map(Duration::from_secs).map(Value::Duration),
            Self::Duration(least, most) => {
                parse_duration(text).filter(|time| (least..=most).contains(time)).map(Value::Duration)
            }
            Self::Size => parse_size(text).map(Value::Number),
            Self::Choice(words) => words.contains(&text).then_some(Value::Text(text)),
            Self::Steps => {
                let steps = text.split(',').map(|step| step.trim().parse().ok().filter(|n| (1..100).contains(n)));
                steps.collect::<Option<Vec<u8>>>().filter(|steps| steps.is_sorted_by(|a, b| a < b)).map(Value::Steps)
            }
            Self::Cpu => target(text.strip_suffix('m').and_then(|thousandths| number(thousandths, 1, u64::MAX))),
            Self::Memory => target(parse_size(text).filter(|bytes| *bytes >= 1 << 20)),
            Self::Networks => {
                text.split(',').map(|one| parse_network(one.trim())).collect::<Option<_>>().map(Value::Networks)
            }
            Self::Url => {
                let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"))?;
                let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"?#".contains(&byte);
                (rest.starts_with(char::is_alphanumeric) && rest.bytes().all(is_plain)).then_some(Value::Text(text))
            }
            Self::Filter(syntax) => syntax.accepts(text).then_some(Value::Text(text)),
            Self::Secret(_) => (!text.is_empty()).then_some(Value::Text(text)),
            Self::Routes | Self::Schedule(_) | Self::Text(_) | Self::Mapping { .. } => Some(Value::Text(text)),
        }
    }
}

impl Value<'_> {
    pub fn duration(self) -> Option<Duration> {
        if let Self::Duration(time) = self { Some(time) } else { None }
    }
}

/// What a value may be.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Flag => f.write_str("true or false"),
            Self::Number(least, most) => write!(f, "a number from {least} to {most}"),
            Self::Integer => f.write_str("a whole number like 1000 or -10"),
            Self::Percent => f.write_str("a percentage from 0 to 100"),
            Self::Seconds => f.write_str("a number of seconds, or a duration"),
            Self::Duration(least, most) => {
                let most = format_duration(Duration::from_secs(most.as_secs()));
                write!(f, "a duration from {} to {most}", format_duration(least))
            }
            Self::Size => f.write_str("a size like 10m"),
            Self::Choice(words) => match words.split_last() {
                Some((last, others)) if !others.is_empty() => write!(f, "{} or {last}", others.join(", ")),
                _ => f.write_str(&words.concat()),
            },
            Self::Steps => f.write_str("ascending percentages from 1 to 99, like 10,50"),
            Self::Cpu => f.write_str("a share like 70%, or thousandths of a CPU like 250m"),
            Self::Memory => f.write_str("a share like 80%, or a size like 512m"),
            Self::Networks => f.write_str("a list like 192.0.2.0/24,2001:db8::1"),
            Self::Url => f.write_str("a URL without a query, like https://example.com"),
            Self::Filter(syntax) => f.write_str(syntax.describe()),
            Self::Routes => f.write_str("a list of routes like shop.example.com/api -> 3000"),
            Self::Secret(what) | Self::Schedule(what) | Self::Text(what) => f.write_str(what),
            Self::Mapping { short, .. } => write!(f, "a mapping, or {short}"),
        }
    }
}
