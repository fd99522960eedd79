//! Options of instructions: `--name` or `--name=value` before the first argument.

use super::{Error, Lines};

/// The options of one instruction.
pub struct Flags {
    instruction: &'static str,
    lines: Lines,
    given: Vec<(String, Option<String>)>,
}

impl Flags {
    /// Takes the options off the front of `text`; returns the rest.
    pub fn take<'a>(instruction: &'static str, text: &'a str, escape: char, lines: Lines) -> (Self, &'a str) {
        let mut flags = Self { instruction, lines, given: Vec::new() };
        let mut rest = text.trim_start();
        while rest.starts_with("--") {
            let (flag, after) = flag(rest, escape);
            rest = after.trim_start();
            if flag == "--" {
                break;
            }
            let (name, value) = flag[2..].split_once('=').map_or((&flag[2..], None), |(n, v)| (n, Some(v.to_owned())));
            flags.given.push((name.to_owned(), value));
        }
        (flags, rest)
    }

    /// The value of an option; empty without it.
    pub fn value(&mut self, name: &str) -> Result<String, Error> {
        let mut values = self.values(name)?;
        match values.len() {
            0 | 1 => Ok(values.pop().unwrap_or_default()),
            _ => Err(self.error(&format!("Duplicate flag specified: {name}"))),
        }
    }

    /// The values of an option that can be repeated.
    pub fn values(&mut self, name: &str) -> Result<Vec<String>, Error> {
        let mut values = Vec::new();
        for (_, value) in self.given.extract_if(.., |(given, _)| given == name) {
            match value {
                Some(value) => values.push(value),
                None => return Err(Error::new(self.lines, format!("Missing a value on flag: {name}"))),
            }
        }
        Ok(values)
    }

    pub fn is_set(&mut self, name: &str) -> Result<bool, Error> {
        Ok(self.switch(name)?.unwrap_or(false))
    }

    /// A boolean option; `None` without it.
    pub fn switch(&mut self, name: &str) -> Result<Option<bool>, Error> {
        let mut switch = None;
        for (_, value) in self.given.extract_if(.., |(given, _)| given == name) {
            switch = Some(match value.as_deref().map(str::to_ascii_lowercase).as_deref() {
                None | Some("true" | "1" | "t") => true,
                Some("false" | "0" | "f") => false,
                Some(other) => {
                    let text = format!("Expecting boolean value for flag {name}, not: {other}");
                    return Err(Error::new(self.lines, text));
                }
            });
        }
        Ok(switch)
    }

    /// Refuses options that were not asked for.
    pub fn finish(self) -> Result<(), Error> {
        match self.given.first() {
            Some((name, _)) => Err(self.error(&format!("unknown flag: --{name}"))),
            None => Ok(()),
        }
    }

    fn error(&self, what: &str) -> Error {
        Error::new(
            self.lines,
            format!("dockerfile parse error on line {}: {what} ({})", self.lines.0, self.instruction),
        )
    }
}

/// One option without its quotes, and the text after it.
fn flag(text: &str, escape: char) -> (String, &str) {
    let mut flag = String::new();
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        if quote.is_none() && c.is_whitespace() {
            return (flag, &text[at..]);
        }
        if c == escape && quote != Some('\'') {
            flag.extend(chars.next().map(|(_, c)| c));
        } else if quote == Some(c) {
            quote = None;
        } else if quote.is_none() && matches!(c, '"' | '\'') {
            quote = Some(c);
        } else {
            flag.push(c);
        }
    }
    (flag, "")
}
