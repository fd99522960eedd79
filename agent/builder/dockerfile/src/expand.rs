//! Replaces variables and removes quotes (Dockerfile reference, "Environment replacement").

use std::iter::Peekable;
use std::str::Chars;
use std::sync::atomic::{AtomicUsize, Ordering};

use regex::Regex;

/// Limit on all that one build makes by expansion, in bytes. Without one, forty lines of `ENV A=$A$A` fill the memory.
const BUDGET: usize = 32 << 20;

/// Limit on one value, in bytes: eight times what Linux accepts as one variable of a process.
const MAX_VALUE: usize = 1 << 20;
/// Limit on a pattern. The time of a match grows with the product of both.
const MAX_PATTERN: usize = 1_000;

/// What compiling one pattern takes of the budget, beside its text.
const PATTERN_COST: usize = 4 << 10;

/// Looks up the value of a variable.
pub trait Variables {
    fn value(&self, name: &str) -> Option<String>;
}

impl<F: Fn(&str) -> Option<String>> Variables for F {
    fn value(&self, name: &str) -> Option<String> {
        self(name)
    }
}

/// Expands the words of one Dockerfile.
#[derive(Debug)]
pub struct Expander {
    escape: char,
    left: AtomicUsize,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpandError {
    #[error("failed to process {text:?}: {why}")]
    Word { text: String, why: Box<ExpandError> },
    #[error("the values of this Dockerfile are too long together: more than {} MiB after expansion", BUDGET >> 20)]
    OverBudget,
    #[error("unexpected end of statement while looking for matching {end}")]
    Unclosed { end: char },
    #[error("unexpected end of statement while looking for matching single-quote")]
    UnclosedSingleQuote,
    #[error("unexpected end of statement while looking for matching double-quote")]
    UnclosedDoubleQuote,
    #[error("syntax error: bad substitution")]
    BadSubstitution,
    #[error("unsupported modifier ({}) in substitution", .modifier.map(String::from).unwrap_or_default())]
    Modifier { modifier: Option<char> },
    #[error("{name}: {missing}")]
    Unset { name: String, missing: &'static str },
    #[error("{name}: {word}")]
    UnsetWithMessage { name: String, word: String },
    #[error("more than {MAX_DEPTH} substitutions within each other")]
    TooDeep,
    #[error("a value is too long: more than {} KiB", MAX_VALUE >> 10)]
    LongValue,
    #[error("a pattern is too long")]
    LongPattern,
    #[error("the value after the replacement is too long")]
    LongReplacement,
}

impl Expander {
    pub fn new(escape: char) -> Self {
        Self { escape, left: AtomicUsize::new(BUDGET) }
    }

    /// Replaces the variables of a word, and removes its quotes.
    ///
    /// # Errors
    /// A quote or a brace that is not closed, an unknown modifier, a variable that must be set and is not.
    pub fn word(&self, text: &str, variables: &dyn Variables) -> Result<String, ExpandError> {
        let mut scan = Scan::new(text, self, variables, self.escape, true);
        scan.until(None).map_err(|why| ExpandError::Word { text: text.chars().take(200).collect(), why: Box::new(why) })
    }

    /// Replaces the variables of a heredoc. Quotes stay, and a backslash escapes any character, as in BuildKit.
    ///
    /// # Errors
    /// As [`Self::word`].
    pub fn text(&self, text: &str, variables: &dyn Variables) -> Result<String, ExpandError> {
        Scan::new(text, self, variables, '\\', false).until(None)
    }

    /// Takes bytes from the budget of the build. Call it before the work that they stand for.
    ///
    /// # Errors
    /// When the budget does not have them.
    pub fn spend(&self, bytes: usize) -> Result<(), ExpandError> {
        let spent = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes));
        spent.map(drop).map_err(|_| ExpandError::OverBudget)
    }
}

/// Limit on `${a:-${b:-…}}`.
const MAX_DEPTH: usize = 32;

struct Scan<'a> {
    chars: Peekable<Chars<'a>>,
    expander: &'a Expander,
    variables: &'a dyn Variables,
    escape: char,
    has_quotes: bool,
    depth: usize,
}

impl<'a> Scan<'a> {
    fn new(
        text: &'a str,
        expander: &'a Expander,
        variables: &'a dyn Variables,
        escape: char,
        has_quotes: bool,
    ) -> Self {
        Self { chars: text.chars().peekable(), expander, variables, escape, has_quotes, depth: 0 }
    }

    /// Appends the value of what follows a `$`.
    fn push_variable(&mut self, made: &mut String) -> Result<(), ExpandError> {
        let value = self.variable()?;
        check_length(made.len() + value.len())?;
        made.push_str(&value);
        Ok(())
    }

    /// Every use of a value is paid for, also one whose result is short.
    fn value(&self, name: &str) -> Result<Option<String>, ExpandError> {
        let value = self.variables.value(name);
        self.expander.spend(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    /// Reads up to `end`, which is consumed.
    fn until(&mut self, end: Option<char>) -> Result<String, ExpandError> {
        let mut made = String::new();
        loop {
            check_length(made.len())?;
            let Some(c) = self.chars.next() else {
                return match end {
                    Some(end) => Err(ExpandError::Unclosed { end }),
                    None => Ok(made),
                };
            };
            match c {
                c if Some(c) == end => return Ok(made),
                '\'' if self.has_quotes => self.single_quoted(&mut made)?,
                '"' if self.has_quotes => self.double_quoted(&mut made)?,
                '$' => self.push_variable(&mut made)?,
                c if c == self.escape => made.extend(self.chars.next()),
                c => made.push(c),
            }
        }
    }

    fn single_quoted(&mut self, made: &mut String) -> Result<(), ExpandError> {
        loop {
            match self.chars.next() {
                Some('\'') => return Ok(()),
                Some(c) => made.push(c),
                None => return Err(ExpandError::UnclosedSingleQuote),
            }
        }
    }

    fn double_quoted(&mut self, made: &mut String) -> Result<(), ExpandError> {
        let escape = self.escape;
        loop {
            match self.chars.next() {
                Some('"') => return Ok(()),
                Some('$') => self.push_variable(made)?,
                Some(c) if c == escape => match self.chars.next() {
                    // Only these lose the escape character.
                    Some(c) if matches!(c, '"' | '$') || c == escape => made.push(c),
                    next => {
                        made.push(escape);
                        made.extend(next);
                    }
                },
                Some(c) => made.push(c),
                None => return Err(ExpandError::UnclosedDoubleQuote),
            }
        }
    }

    /// The value of what follows a `$`.
    fn variable(&mut self) -> Result<String, ExpandError> {
        if self.chars.next_if_eq(&'{').is_none() {
            let name = self.name();
            return Ok(if name.is_empty() { "$".to_owned() } else { self.value(&name)?.unwrap_or_default() });
        }
        let name = self.name();
        if name.is_empty() {
            return Err(ExpandError::BadSubstitution);
        }
        let value = self.value(&name)?;
        match self.chars.next() {
            Some('}') => Ok(value.unwrap_or_default()),
            Some(':') => {
                let modifier = self.chars.next();
                let value = value.filter(|value| !value.is_empty());
                self.with_default(&name, value, modifier, "not allowed to be empty or unset")
            }
            Some(modifier @ ('+' | '-' | '?')) => {
                self.with_default(&name, value, Some(modifier), "not allowed to be unset")
            }
            Some(side @ ('#' | '%')) => {
                let is_longest = self.chars.next_if_eq(&side).is_some();
                let pattern = self.nested('}')?;
                self.expander.spend(PATTERN_COST + pattern.len())?;
                trimmed(&value.unwrap_or_default(), &pattern, side, is_longest)
            }
            Some('/') => {
                let is_all = self.chars.next_if_eq(&'/').is_some();
                let pattern = self.nested('/')?;
                let by = self.nested('}')?;
                self.expander.spend(PATTERN_COST + pattern.len())?;
                let made = replaced(&value.unwrap_or_default(), &pattern, &by, is_all)?;
                self.expander.spend(made.len())?;
                Ok(made)
            }
            Some(other) => Err(ExpandError::Modifier { modifier: Some(other) }),
            None => Err(ExpandError::Unclosed { end: '}' }),
        }
    }

    fn with_default(
        &mut self,
        name: &str,
        value: Option<String>,
        modifier: Option<char>,
        missing: &'static str,
    ) -> Result<String, ExpandError> {
        let word = self.nested('}')?;
        match (modifier, value) {
            (Some('-'), value) => Ok(value.unwrap_or(word)),
            (Some('+'), value) => Ok(value.map(|_| word).unwrap_or_default()),
            (Some('?'), Some(value)) => Ok(value),
            (Some('?'), None) if word.is_empty() => Err(ExpandError::Unset { name: name.to_owned(), missing }),
            (Some('?'), None) => Err(ExpandError::UnsetWithMessage { name: name.to_owned(), word }),
            (other, _) => Err(ExpandError::Modifier { modifier: other }),
        }
    }

    fn nested(&mut self, end: char) -> Result<String, ExpandError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(ExpandError::TooDeep);
        }
        let word = self.until(Some(end));
        self.depth -= 1;
        word
    }

    fn name(&mut self) -> String {
        let mut name = String::new();
        match self.chars.peek() {
            Some(c) if c.is_ascii_digit() => {
                while let Some(c) = self.chars.next_if(char::is_ascii_digit) {
                    name.push(c);
                }
            }
            // The shell's own parameters, which have no value here.
            Some('@' | '*' | '#' | '?' | '-' | '$' | '!') => name.extend(self.chars.next()),
            _ => {
                while let Some(c) = self.chars.next_if(|c| c.is_ascii_alphanumeric() || *c == '_') {
                    name.push(c);
                }
            }
        }
        name
    }
}

fn check_length(bytes: usize) -> Result<(), ExpandError> {
    match bytes > MAX_VALUE {
        true => Err(ExpandError::LongValue),
        false => Ok(()),
    }
}

/// A shell pattern as a regular expression, whose matching takes linear time.
fn pattern(text: &str, is_greedy: bool) -> String {
    let mut made = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '*' if is_greedy => made.push_str(".*"),
            '*' => made.push_str(".*?"),
            '?' => made.push('.'),
            '\\' => made.push_str(&regex::escape(&chars.next().unwrap_or('\\').to_string())),
            c => made.push_str(&regex::escape(&c.to_string())),
        }
    }
    made
}

fn compiled(pattern: &str) -> Result<Regex, ExpandError> {
    if pattern.len() > MAX_PATTERN {
        return Err(ExpandError::LongPattern);
    }
    Regex::new(pattern).map_err(|_| ExpandError::LongPattern)
}

/// `${v#p}`, `${v##p}`, `${v%p}`, `${v%%p}`.
fn trimmed(value: &str, text: &str, side: char, is_longest: bool) -> Result<String, ExpandError> {
    let pattern = pattern(text, is_longest);
    if side == '#' {
        let found = compiled(&format!("(?s)^{pattern}"))?.find(value).map_or(0, |found| found.end());
        return Ok(value[found..].to_owned());
    }
    // The shorter what is kept, the longer the end that is removed.
    let kept = if is_longest { "(.*?)" } else { "(.*)" };
    let regex = compiled(&format!("(?s)^{kept}{pattern}$"))?;
    let kept = regex.captures(value).and_then(|found| found.get(1)).map_or(value, |kept| kept.as_str());
    Ok(kept.to_owned())
}

/// `${v/p/r}` and `${v//p/r}`.
fn replaced(value: &str, text: &str, by: &str, is_all: bool) -> Result<String, ExpandError> {
    if text.is_empty() {
        return Ok(value.to_owned());
    }
    let regex = compiled(&format!("(?s){}", pattern(text, true)))?;
    // Otherwise the result could be a thousand times the size of both texts before its length is checked.
    let matches = if is_all { regex.find_iter(value).count() } else { 1 };
    if matches.saturating_mul(by.len()) > MAX_VALUE {
        return Err(ExpandError::LongReplacement);
    }
    let limit = usize::from(!is_all);
    Ok(regex.replacen(value, limit, regex::NoExpand(by)).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(text: &str) -> Result<String, String> {
        let variables = |name: &str| match name {
            "PWD" => Some("/home".to_owned()),
            "FILE" => Some("a.tar.gz".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        Expander::new('\\').word(text, &variables).map_err(|error| error.to_string())
    }

    #[test]
    fn words_are_expanded_as_by_buildkit() {
        for (text, expected) in [
            ("hello", "hello"),
            ("he'll'o", "hello"),
            ("he\\'llo", "he'llo"),
            ("\"he\\'llo\"", "he\\'llo"),
            ("he\\$PWD", "he$PWD"),
            ("he$PWD.x", "he/home.x"),
            ("'$PWD'", "$PWD"),
            ("\"$PWD\"", "/home"),
            ("\"\\$PWD\"", "$PWD"),
            ("he$", "he$"),
            ("he$1x", "hex"),
            ("he${NONE}x", "hex"),
            ("${NONE:-a$PWD}", "a/home"),
            ("${EMPTY:-000}", "000"),
            ("${EMPTY-000}", ""),
            ("${PWD:+yes}${NONE:+no}", "yes"),
            ("${EMPTY+set}", "set"),
            ("${FILE#*.}", "tar.gz"),
            ("${FILE##*.}", "gz"),
            ("${FILE%.*}", "a.tar"),
            ("${FILE%%.*}", "a"),
            ("${FILE/a/b}", "b.tar.gz"),
            ("${FILE//a/b}", "b.tbr.gz"),
            ("${FILE//./\\/}", "a/tar/gz"),
            ("${PWD:-\"a}b\"}", "/home"),
        ] {
            assert_eq!(expand(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn errors_name_the_text() {
        for (text, expected) in [
            ("'a", "matching single-quote"),
            ("\"a", "matching double-quote"),
            ("${PWD", "matching }"),
            ("${}", "bad substitution"),
            ("${PWD:x}", "unsupported modifier (x)"),
            ("${NONE:?must be given}", "NONE: must be given"),
            ("${NONE?}", "NONE: not allowed to be unset"),
        ] {
            let error = expand(text).unwrap_err();
            assert!(error.contains(expected) && error.contains(&format!("{text:?}")), "{error}");
        }
    }

    #[test]
    fn a_value_cannot_grow_without_end() {
        let expander = Expander::new('\\');
        let mut value = "x".repeat(1 << 10);
        let doubled = (0..40).try_for_each(|_| {
            let known = value.clone();
            value = expander.word("$A$A", &|_: &str| Some(known.clone())).map_err(|error| error.to_string())?;
            Ok::<_, String>(())
        });
        assert!(doubled.unwrap_err().contains("too long"));
        assert!(expand(&"${a:-".repeat(10_000)).is_err());
    }

    #[test]
    fn heredocs_keep_their_quotes() {
        let text = Expander::new('`')
            .text("a \"$X\" '$X' \\$X \\\" \\\\ ${N:-'d'} \\\nb", &|name: &str| (name == "X").then(|| "1".to_owned()));
        assert_eq!(text.as_deref(), Ok("a \"1\" '1' $X \" \\ 'd' \nb"));
    }

    #[test]
    fn a_limit_ends_the_work_before_all_values_are_read() {
        let reads = AtomicUsize::new(0);
        let large = |_: &str| {
            reads.fetch_add(1, Ordering::Relaxed);
            Some("x".repeat(512 << 10))
        };
        assert!(Expander::new('\\').text(&"$A".repeat(1500), &large).unwrap_err().to_string().contains("too long"));
        assert_eq!(reads.swap(0, Ordering::Relaxed), 3);
        assert!(
            Expander::new('\\').word(&"${A:+x}".repeat(1500), &large).unwrap_err().to_string().contains("too long")
        );
        assert_eq!(reads.load(Ordering::Relaxed), BUDGET / (512 << 10) + 1);
    }
}
