//! The variables that a stack stores for its files.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::model::repository::Confidential;

/// A shorter value would match other text by chance.
const MIN_CONCEALED_BYTES: usize = 4;
/// From this length on, a value that is not a plain word is also concealed inside a word.
const DISTINCTIVE_BYTES: usize = 8;

/// By name.
pub type Variables = BTreeMap<String, Confidential>;

/// By name: the new value, or `None` to remove the variable.
pub type VariableChanges = BTreeMap<String, Option<Confidential>>;

/// The text with `${NAME}` in place of each value. The value `postgres` leaves the word `postgresql` as it is.
pub fn concealed<'a>(text: &str, variables: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let is_telling = |value: &str| value.len() >= MIN_CONCEALED_BYTES && !["true", "false"].contains(&value);
    let mut variables: Vec<_> = variables.into_iter().filter(|(_, value)| is_telling(value)).collect();
    // One value may be a part of another.
    variables.sort_by_key(|(_, value)| Reverse(value.len()));
    let mut text = text.to_owned();
    for (name, value) in variables {
        let reference = format!("${{{name}}}");
        text = replaced(&text, value, &reference);
        // Messages quote texts as JSON does.
        let quoted = serde_json::Value::from(value.as_str()).to_string();
        text = replaced(&text, &quoted[1..quoted.len() - 1], &reference);
    }
    text
}

fn replaced(text: &str, value: &str, reference: &str) -> String {
    let is_distinctive = value.len() >= DISTINCTIVE_BYTES && !value.chars().all(|c| c.is_ascii_lowercase());
    let is_of_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut result = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(value) {
        let end = start + value.len();
        if is_distinctive || !(text[..start].ends_with(is_of_word) || text[end..].starts_with(is_of_word)) {
            result.push_str(&text[copied..start]);
            result.push_str(reference);
            copied = end;
        }
    }
    result + &text[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_concealed_but_not_a_word_that_contains_it() {
        let all = [("DB", "postgres"), ("KEY", "hunter4711"), ("PEM", "a\nb\"c"), ("ON", "true"), ("N", "80")];
        let all: BTreeMap<_, _> = all.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        for (text, expected) in [
            ("backends/postgresql/base.py of shop_postgres", "backends/postgresql/base.py of shop_postgres"),
            ("postgres://db", "${DB}://db"),
            ("mysql -phunter4711", "mysql -p${KEY}"),
            (r#"["a\nb\"c"]"#, r#"["${PEM}"]"#),
            ("true on port 80", "true on port 80"),
        ] {
            assert_eq!(concealed(text, &all), expected);
        }
    }
}
