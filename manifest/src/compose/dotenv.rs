//! Files with variables: `.env`, `--env-file` and `env_file` (Compose Specification, "Env file").
//!
//! A line is `NAME=VALUE`, optionally after `export`; `#` starts a comment. An unquoted value ends at ` #`. Double
//! quotes have the escapes `\n`, `\t`, `\"`, `\\` and `\$`, single quotes have `\'`. Quoted values can span lines.
//! Variables are interpolated, except in single quotes. A name without a value takes the caller's.

use super::interpolate::{Interpolation, Variables};
use super::variables::value_of;
use crate::problem::{FileId, Problems, SourceLocation};

/// Maximum size of a file, in bytes.
pub const MAX_BYTES: usize = 1 << 20;

/// Reads variables into `into`; later lines win. References use `outer` first, then the variables read before. A name
/// without a value is read only if `outer` has it.
pub fn read(file: FileId, text: &str, outer: &Variables, into: &mut Variables, problems: &mut Problems) {
    let mut rest = text;
    let mut line = 1;
    while !rest.is_empty() {
        let before = rest.len();
        let trimmed = rest.trim_start_matches([' ', '\t', '\r']);
        let location = SourceLocation { file, line, column: before - trimmed.len() + 1 };
        let used = one(trimmed, location, outer, into, problems);
        let consumed = &rest[..before - trimmed.len() + used];
        line += consumed.matches('\n').count();
        rest = &rest[consumed.len()..];
    }
}

/// The line from which [`read`] gets exactly this value.
pub fn line(name: &str, value: &str) -> String {
    let mut line = format!("{name}=\"");
    for c in value.chars() {
        match c {
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '"' | '\\' | '$' => line.extend(['\\', c]),
            c => line.push(c),
        }
    }
    line + "\""
}

/// The lines of a file that set these variables.
pub fn only(text: &str, is_wanted: impl Fn(&str) -> bool) -> String {
    let mut rest = text.trim_start();
    let mut kept = String::new();
    while !rest.is_empty() {
        let mut found = Variables::new();
        let length = one(rest, SourceLocation::default(), &Variables::new(), &mut found, &mut Problems::new());
        if found.keys().any(|name| is_wanted(name)) {
            kept.push_str(&rest[..length]);
        }
        rest = rest[length..].trim_start();
    }
    kept
}

/// Reads plain `NAME=VALUE` lines, without quotes or interpolation (`format: raw`, and `docker run --env-file`).
pub fn read_raw(file: FileId, text: &str, outer: &Variables, into: &mut Variables, problems: &mut Problems) {
    for (number, line) in text.lines().enumerate() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = line.split_once('=').map_or((line.trim_end(), None), |(name, value)| (name, Some(value)));
        let location = SourceLocation { file, line: number + 1, column: 1 };
        if name.is_empty() || name.contains(char::is_whitespace) {
            problems.add(location, format!("{name:?} is not a valid name of a variable: a line is NAME=VALUE"));
        } else if let Some(value) = value.map(str::to_owned).or_else(|| value_of(name, outer, location, problems)) {
            into.insert(name.to_owned(), value);
        }
    }
}

/// Reads one line, or several for a quoted value. Returns its length in bytes.
fn one(
    text: &str,
    location: SourceLocation,
    outer: &Variables,
    into: &mut Variables,
    problems: &mut Problems,
) -> usize {
    let end_of_line = text.find('\n').map_or(text.len(), |at| at + 1);
    let line = text[..end_of_line].trim_end();
    if line.is_empty() || line.starts_with('#') {
        return end_of_line;
    }
    let body = line.strip_prefix("export ").map_or(line, str::trim_start);
    let offset = line.len() - body.len();
    let split = body.find(['=', ':']);
    let name = body[..split.unwrap_or(body.len())].trim_end();
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c)) {
        problems.add(
            location,
            format!(
                "{:?} is not a valid name of a variable: a line is NAME=VALUE",
                name.chars().take(40).collect::<String>()
            ),
        );
        return end_of_line;
    }
    let Some(split) = split else {
        if let Some(value) = value_of(name, outer, location, problems) {
            into.insert(name.to_owned(), value);
        }
        return end_of_line;
    };
    let start = offset + split + 1;
    let start = start + text[start..].len() - text[start..].trim_start_matches([' ', '\t']).len();
    let quote = text[start..].chars().next().filter(|c| matches!(c, '"' | '\''));
    let (value, end) = match quote {
        Some(quote) => match quoted(&text[start + 1..], quote) {
            Some((value, used)) => (value, start + 1 + used),
            None => {
                problems.add(location, format!("the quotation mark of {name} is not closed"));
                return text.len();
            }
        },
        None => {
            let raw = text[start..end_of_line.max(start)].trim_end();
            // `#` starts a comment only after a space: passwords may contain it.
            let raw = raw.find(" #").map_or(raw, |at| raw[..at].trim_end());
            (raw.to_owned(), end_of_line.max(start))
        }
    };
    let value = if quote == Some('\'') || !value.contains('$') {
        value
    } else {
        Interpolation::of_both(outer, into).text(&value, location, problems)
    };
    into.insert(name.to_owned(), value);
    // After a closing quotation mark, only a comment may follow.
    let rest = &text[end..];
    if quote.is_some() {
        let line_end = rest.find('\n').map_or(rest.len(), |at| at + 1);
        let tail = rest[..line_end].trim();
        if !tail.is_empty() && !tail.starts_with('#') {
            problems.add(location, format!("{tail:?} follows the closing quotation mark of {name}: remove it"));
        }
        return end + line_end;
    }
    end
}

/// The value up to the closing quotation mark, and its length in bytes including that mark.
fn quoted(text: &str, quote: char) -> Option<(String, usize)> {
    let mut value = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            c if c == quote => return Some((value, at + 1)),
            '\\' if quote == '\'' && is_escaped_quote(&text[at + 1..]) => value.extend(chars.next().map(|(_, c)| c)),
            '\\' if quote == '"' => match chars.next()?.1 {
                'n' => value.push('\n'),
                't' => value.push('\t'),
                'r' => value.push('\r'),
                '$' => value.push_str("$$"),
                c @ ('"' | '\\') => value.push(c),
                c => value.extend(['\\', c]),
            },
            c => value.push(c),
        }
    }
    None
}

/// Whether a quotation mark after a backslash is part of the value. It is not if it is the last one of the line, as in
/// `'C:\DIR\'`.
fn is_escaped_quote(text: &str) -> bool {
    let rest = text.strip_prefix('\'').map(|rest| rest.lines().next().unwrap_or_default().trim());
    rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('#'))
}

/// Lines of old Macintosh editors end with a carriage return alone.
pub fn with_line_feeds(text: String) -> String {
    if text.contains('\n') { text } else { text.replace('\r', "\n") }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> Variables {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    fn parse(text: &str) -> Result<Variables, String> {
        let mut problems = Problems::new();
        let file = problems.file(".env", text);
        let mut into = Variables::new();
        read(file, text, &variables(&[("OUT", "outer")]), &mut into, &mut problems);
        problems.finish(into).map_err(|p| p.to_string())
    }

    #[test]
    fn lines_quotes_comments_and_references_are_read() {
        let text = "# c\nA=1\n export B = two words # c\nC=\"x\\ty $A\" # c\nD='$A\n#y'\n\nE=a#b\nF=\nOUT\nNONE\nG=${OUT}-${A:-}\nH: y\nI=\"\\$A\"\r\n";
        let expected = [
            ("A", "1"),
            ("B", "two words"),
            ("C", "x\ty 1"),
            ("D", "$A\n#y"),
            ("E", "a#b"),
            ("F", ""),
            ("OUT", "outer"),
            ("G", "outer-1"),
            ("H", "y"),
            ("I", "$A"),
        ];
        assert_eq!(parse(text), Ok(variables(&expected)));
    }

    proptest! {
        #[test]
        fn a_written_line_is_read_as_the_same_value(value in r#"[a-c$'"\\#{} \n\r\t=é]{0,12}"#) {
            prop_assert_eq!(parse(&line("A", &value)), Ok(variables(&[("A", &value)])));
        }
    }

    #[test]
    fn a_comment_starts_after_a_space_and_single_quotes_can_be_escaped() {
        let text = "A=#abc\nB= #abc\nC=x #abc\nD=x#abc\nE='Let\\'s go!'\nF='C:\\dir\\'\nG=$(date) ${NO:-{id}}\n";
        let expected = [
            ("A", "#abc"),
            ("B", "#abc"),
            ("C", "x"),
            ("D", "x#abc"),
            ("E", "Let's go!"),
            ("F", "C:\\dir\\"),
            ("G", "$(date) {id}"),
        ];
        assert_eq!(parse(text), Ok(variables(&expected)));
    }

    #[test]
    fn invalid_lines_are_reported_with_their_number() {
        let error = parse("A=1\nB='\nx\n").unwrap_err();
        assert!(error.starts_with(".env:2:1: the quotation mark of B is not closed"), "{error}");
        assert!(parse("A=1\n?=2\n").unwrap_err().starts_with(".env:2:1: \"?\" is not a valid name"));
        assert!(parse("A='1'2\n").unwrap_err().contains("follows the closing"));
    }

    #[test]
    fn lines_may_end_with_a_carriage_return_alone() {
        assert_eq!(parse(&with_line_feeds("A=1\rB=2\r".to_owned())), Ok(variables(&[("A", "1"), ("B", "2")])));
    }

    #[test]
    fn all_lines_share_one_budget_and_each_costs_the_same() {
        let doubling: String = (0..20).map(|n| format!("A{}=$A{n}$A{n}\n", n + 1)).collect();
        let copies = "B=$A20\n".repeat(1000);
        assert!(parse(&format!("A0=x\n{doubling}{copies}")).unwrap_err().contains("more than 67108864 bytes"));
        let many: String = (0..30_000).map(|n| format!("A{n}=$OUT\n")).collect();
        assert_eq!(parse(&many).unwrap()["A29999"], "outer");
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in "[A-C='\"\\\\# \\né$\\{\\}:\\r]{0,40}") {
            let _ = parse(&text);
            let mut problems = Problems::new();
            let file = problems.file("f", &text);
            read_raw(file, &text, &Variables::new(), &mut Variables::new(), &mut problems);
        }
    }
}
