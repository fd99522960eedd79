//! Interpolates variables in values: `$NAME`, `${NAME}`, and the forms with a default or an error message (Compose
//! Specification, "Interpolation").
//!
//! | form | unset | empty | otherwise |
//! |---|---|---|---|
//! | `${A:-word}` | word | word | value |
//! | `${A-word}` | word | nothing | value |
//! | `${A:?word}` | error | error | value |
//! | `${A?word}` | error | nothing | value |
//! | `${A:+word}` | nothing | nothing | word |
//! | `${A+word}` | nothing | word | word |
//!
//! A word may contain variables and balanced braces. `$$` is a dollar sign, and so is a `$` without a variable name.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::problem::{Problems, SourceLocation};
use crate::yaml::{Entry, Node, Value};

pub type Variables = BTreeMap<String, String>;

/// Maximum nesting of words.
const MAX_DEPTH: usize = 20;
/// Maximum number of variables in one warning.
const MAX_NAMES: usize = 5;

pub struct Interpolation<'a> {
    variables: &'a Variables,
    /// For names that `variables` lacks.
    others: Option<&'a Variables>,
}

#[derive(Debug, PartialEq, Eq)]
enum Failure {
    /// Not a reference to a variable.
    Form(String),
    /// A required variable is not set.
    Missing(String),
    TooLong,
}

impl<'a> Interpolation<'a> {
    pub fn new(variables: &'a Variables) -> Self {
        Self { variables, others: None }
    }

    /// `variables` win over `others`.
    pub fn of_both(variables: &'a Variables, others: &'a Variables) -> Self {
        Self { variables, others: Some(others) }
    }

    /// Interpolates the values of a tree. Keys stay unchanged.
    pub fn tree(&self, node: &Rc<Node>, problems: &mut Problems) -> Rc<Node> {
        let value = match &node.value {
            Value::Scalar { text, .. } if !text.contains('$') => return node.clone(),
            Value::Scalar { text, .. } => {
                // Quoted, because a value that becomes empty is an empty text, not null.
                Value::Scalar { text: self.text(text, node.location, problems), quoted: true }
            }
            Value::Sequence(items) => Value::Sequence(items.iter().map(|item| self.tree(item, problems)).collect()),
            Value::Mapping(entries) => {
                let entry = |e: &Entry| Entry { value: self.tree(&e.value, problems), ..e.clone() };
                Value::Mapping(entries.iter().map(entry).collect())
            }
        };
        Rc::new(Node::new(node.location, value, node.tag))
    }

    /// Interpolates one text; empty after a problem.
    pub fn text(&self, text: &str, location: SourceLocation, problems: &mut Problems) -> String {
        let mut unset: Vec<String> = Vec::new();
        let mut left = problems.budget();
        let references = RefCell::new(problems.references_at(location));
        let lookup = |name: &str| {
            let value = self.variables.get(name).or_else(|| self.others?.get(name));
            references.borrow_mut().add(name, value);
            value.map(String::as_str)
        };
        let result = substitute(text, &lookup, &mut unset, &mut left, 0);
        let spent = if result == Err(Failure::TooLong) { usize::MAX } else { problems.budget() - left };
        if !problems.spend(spent, location) {
            return String::new();
        }
        unset.sort();
        unset.dedup();
        problems.unset(location, &unset);
        match unset.as_slice() {
            [] => {}
            [name] => problems.warn(
                location,
                format!("the variable {name} is not set and is replaced by an empty text; ${{{name}:-VALUE}} gives a default"),
            ),
            [first, .., last] => {
                let names = if unset.len() > MAX_NAMES {
                    format!("{} and {} more", unset[..MAX_NAMES].join(", "), unset.len() - MAX_NAMES)
                } else {
                    format!("{} and {last}", unset[..unset.len() - 1].join(", "))
                };
                let default = format!("${{{first}:-VALUE}} gives a default");
                problems
                    .warn(location, format!("the variables {names} are not set and are replaced by empty texts; {default}"));
            }
        }
        match result {
            Ok(text) => text,
            Err(failure) => {
                let message = match failure {
                    Failure::Form(form) => format!(
                        "{form} is not a variable: write $NAME, ${{NAME}} or ${{NAME:-VALUE}}, and $$ for a dollar sign"
                    ),
                    Failure::Missing(message) => message,
                    Failure::TooLong => return String::new(),
                };
                problems.add(location, message);
                String::new()
            }
        }
    }
}

fn is_name_start(c: char) -> bool {
    c == '_' || c.is_ascii_alphabetic()
}

fn name_end(text: &str) -> usize {
    text.find(|c: char| !(c == '_' || c.is_ascii_alphanumeric())).unwrap_or(text.len())
}

fn substitute<'a>(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<&'a str>,
    unset: &mut Vec<String>,
    left: &mut usize,
    depth: usize,
) -> Result<String, Failure> {
    let mut out = String::new();
    let mut rest = text;
    if depth > MAX_DEPTH {
        return Err(Failure::Form(format!("a word nested more than {MAX_DEPTH} times")));
    }
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        if let Some(next) = after.strip_prefix('$') {
            out.push('$');
            rest = next;
        } else if let Some(inner) = after.strip_prefix('{') {
            let end = closing(inner, left)?.ok_or_else(|| Failure::Form(format!("{:?}", excerpt(&rest[at..]))))?;
            out.push_str(&braced(&inner[..end], lookup, unset, left, depth)?);
            rest = &inner[end + 1..];
        } else if after.starts_with(is_name_start) {
            let (name, next) = after.split_at(name_end(after));
            out.push_str(paid(value_of(name, lookup, unset), left)?);
            rest = next;
        } else {
            // Like in Compose, `$(date)`, `$?` and `$2a$14$` stay unchanged: they belong to shells and password hashes.
            out.push('$');
            rest = after;
        }
    }
    out.push_str(rest);
    Ok(out)
}

/// Spends the bytes of a text before it is copied or searched.
fn paid<'a>(text: &'a str, left: &mut usize) -> Result<&'a str, Failure> {
    *left = left.checked_sub(text.len()).ok_or(Failure::TooLong)?;
    Ok(text)
}

fn excerpt(text: &str) -> String {
    text.chars().take(20).collect()
}

fn value_of<'a>(name: &str, lookup: &dyn Fn(&str) -> Option<&'a str>, unset: &mut Vec<String>) -> &'a str {
    lookup(name).unwrap_or_else(|| {
        unset.push(name.to_owned());
        ""
    })
}

/// The position of the closing brace. Skips balanced braces inside; if braces are not balanced, skips only those of
/// references.
fn closing(text: &str, left: &mut usize) -> Result<Option<usize>, Failure> {
    match closing_of(text, |_| true) {
        Some(end) => Ok(Some(end)),
        // The first search went to the end of the text, and may do so again for each reference.
        None => Ok(closing_of(paid(text, left)?, |previous| previous == '$')),
    }
}

fn closing_of(text: &str, opens: impl Fn(char) -> bool) -> Option<usize> {
    let mut depth = 0usize;
    let mut previous = ' ';
    for (at, c) in text.char_indices() {
        match c {
            '{' if opens(previous) => depth += 1,
            '}' if depth == 0 => return Some(at),
            '}' => depth -= 1,
            _ => {}
        }
        // The second sign of `$$` does not start a reference.
        previous = if c == '$' && previous == '$' { ' ' } else { c };
    }
    None
}

fn braced<'a>(
    inner: &str,
    lookup: &dyn Fn(&str) -> Option<&'a str>,
    unset: &mut Vec<String>,
    left: &mut usize,
    depth: usize,
) -> Result<String, Failure> {
    let (name, operation) = inner.split_at(name_end(inner));
    if !name.starts_with(is_name_start) {
        return Err(Failure::Form(format!("{:?}", excerpt(&format!("${{{inner}}}")))));
    }
    if operation.is_empty() {
        return paid(value_of(name, lookup, unset), left).map(str::to_owned);
    }
    let (counts_empty, operation) = operation.strip_prefix(':').map_or((false, operation), |rest| (true, rest));
    let value = lookup(name).filter(|value| !(counts_empty && value.is_empty()));
    let mut chars = operation.chars();
    let operator = chars.next();
    let mut word = |text: &str| substitute(text, lookup, unset, left, depth + 1);
    match (operator, value) {
        (Some('-' | '?'), Some(value)) => paid(value, left).map(str::to_owned),
        (Some('-'), None) | (Some('+'), Some(_)) => word(chars.as_str()),
        (Some('+'), None) => Ok(String::new()),
        (Some('?'), None) => {
            let why = word(chars.as_str())?;
            let state = if lookup(name).is_some() { "empty" } else { "not set" };
            let why = if why.is_empty() { String::new() } else { format!(": {why}") };
            Err(Failure::Missing(format!("the variable {name} is {state}, and the file needs it{why}")))
        }
        _ => Err(Failure::Form(format!("{:?}", excerpt(&format!("${{{inner}}}"))))),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn variables() -> Variables {
        [("A", "a"), ("EMPTY", ""), ("B_1", "b")].map(|(k, v)| (k.to_owned(), v.to_owned())).into()
    }

    fn put_in(text: &str) -> Result<String, String> {
        let variables = variables();
        let mut problems = Problems::new();
        let text = Interpolation::new(&variables).text(text, SourceLocation::default(), &mut problems);
        problems.finish(text).map_err(|p| p.to_string())
    }

    #[test]
    fn all_forms_are_interpolated() {
        for (text, expected) in [
            ("plain", "plain"),
            ("$A-$B_1/${A}", "a-b/a"),
            ("$$A $${A} $$$$", "$A ${A} $$"),
            ("${UNSET}|$UNSET", "|"),
            ("${A:-w}${EMPTY:-w}${UNSET:-w}", "aww"),
            ("${A-w}${EMPTY-w}${UNSET-w}", "aw"),
            ("${A:+w}|${EMPTY:+w}|${UNSET:+w}", "w||"),
            ("${A+w}|${EMPTY+w}|${UNSET+w}", "w|w|"),
            ("${A:?no}${A?no}${EMPTY?no}", "aa"),
            ("${UNSET:-${EMPTY:-${A}x}y}z", "axyz"),
            ("${UNSET:-a b:c-d?e}", "a b:c-d?e"),
            ("${UNSET:-{x}}", "{x}"),
            ("${A:-{x}}", "a"),
            ("${UNSET:-http://x/{id}/{no}}/{z}", "http://x/{id}/{no}/{z}"),
            ("${UNSET:-{}|${A:-{}", "{|a"),
            ("${UNSET:-$$}", "$"),
            ("$ $1 $(date) [ $? -eq 0 ]; ^x$", "$ $1 $(date) [ $? -eq 0 ]; ^x$"),
            ("${UNSET:-$2a$14$$bc}", "$2a$14$bc"),
        ] {
            assert_eq!(put_in(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_references_and_missing_required_variables_are_problems() {
        for (text, because) in [
            ("${A", "is not a variable"),
            ("${1}", "is not a variable"),
            ("${}", "is not a variable"),
            ("${A!}", "is not a variable"),
            ("${A:}", "is not a variable"),
            ("${UNSET:?give it}", "the variable UNSET is not set, and the file needs it: give it"),
            ("${UNSET?}", "the variable UNSET is not set, and the file needs it"),
            ("${EMPTY:?${A}}", "the variable EMPTY is empty, and the file needs it: a"),
        ] {
            let error = put_in(text).unwrap_err();
            assert!(error.contains(because), "{text}: {error}");
        }
        let deep = format!("{}x{}", "${U:-".repeat(5000), "}".repeat(5000));
        assert!(put_in(&deep).unwrap_err().contains("nested"));
    }

    #[test]
    fn values_that_grow_exponentially_are_refused() {
        let variables = Variables::from([("BIG".to_owned(), "x".repeat(1 << 20))]);
        let mut problems = Problems::new();
        let interpolation = Interpolation::new(&variables);
        for _ in 0..100 {
            interpolation.text("$BIG", SourceLocation::default(), &mut problems);
        }
        assert!(problems.into_error().to_string().contains("more than"));
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in "[$\\{\\}A:?+é -]{0,40}") {
            let _ = put_in(&text);
        }
    }
}
