//! From text to logical lines: parser directives, comments, continued lines and heredocs.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::words::{raw_words, with_heredocs_joined};
use super::{Error, MAX_SIZE, Warning};

/// Limit on one line in bytes, as in BuildKit.
const MAX_LINE: usize = 65_535;
/// Limit on instructions. Generated Dockerfiles have some hundred.
const MAX_INSTRUCTIONS: usize = 20_000;
/// Limit on the heredocs of one instruction.
const MAX_HEREDOCS: usize = 256;

/// An instruction as it is written, with continued lines joined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    pub text: String,
    pub lines: super::Lines,
    pub heredocs: Vec<Heredoc>,
}

/// A text within the Dockerfile (`<<EOF`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heredoc {
    pub name: String,
    /// The word that announced it, such as `<<-"EOF"`.
    pub word: String,
    /// As written: see [`Self::text`].
    pub content: String,
    /// Variables are replaced.
    pub is_expanded: bool,
    /// Leading tabs are removed (`<<-`).
    pub is_indented: bool,
}

impl Heredoc {
    /// The content, without leading tabs if it is written with `<<-`.
    pub fn text(&self) -> String {
        if !self.is_indented {
            return self.content.clone();
        }
        self.content.split_inclusive('\n').map(|line| line.trim_start_matches('\t')).collect()
    }
}

/// A Dockerfile as logical lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The escape character: `\` or a backtick.
    pub escape: char,
    /// `# syntax=`; empty without one.
    pub syntax: String,
    /// `# check=`; empty without one.
    pub check: String,
    pub lines: Vec<Line>,
    /// The comments right above an instruction, without `#`, by its first line.
    pub comments: BTreeMap<u32, Vec<String>>,
    pub warnings: Vec<Warning>,
}

type Split<'a> = std::slice::Split<'a, u8, fn(&u8) -> bool>;

/// The physical lines that are still to be read.
struct Reader<'a> {
    rest: std::iter::Peekable<Split<'a>>,
    /// Number of the last line that was read.
    number: u32,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Option<&'a [u8]>, Error> {
        let Some(line) = self.rest.next() else { return Ok(None) };
        self.number += 1;
        if line.len() > MAX_LINE {
            let text = format!("dockerfile line greater than maximum allowed size of {MAX_LINE}");
            return Err(Error::new((self.number, self.number), text));
        }
        Ok(Some(line.trim_suffix(b"\r")))
    }

    fn text(&self, line: &'a [u8]) -> Result<&'a str, Error> {
        std::str::from_utf8(line)
            .map_err(|_| Error::new((self.number, self.number), format!("line {} is not UTF-8", self.number)))
    }
}

/// Reads the logical lines of a Dockerfile.
pub fn read(content: &[u8]) -> Result<Source, Error> {
    if content.len() > MAX_SIZE {
        return Err(Error::new((1, 1), format!("the Dockerfile is larger than {} MiB", MAX_SIZE >> 20)));
    }
    let content = content.trim_prefix(b"\xef\xbb\xbf");
    let is_end: fn(&u8) -> bool = |byte| *byte == b'\n';
    let mut reader = Reader { rest: content.split(is_end).peekable(), number: 0 };
    let mut source = Source {
        escape: '\\',
        syntax: String::new(),
        check: String::new(),
        lines: Vec::new(),
        comments: BTreeMap::new(),
        warnings: Vec::new(),
    };
    directives(&mut reader, &mut source)?;
    let mut comments = Vec::new();
    while let Some(line) = reader.next()? {
        if is_comment(line) || line.trim_ascii().is_empty() {
            match line.trim_ascii().get(1..).unwrap_or_default().trim_ascii() {
                b"" => comments.clear(),
                text => comments.push(String::from_utf8_lossy(text).into_owned()),
            }
            continue;
        }
        let first = reader.number;
        if source.lines.len() == MAX_INSTRUCTIONS {
            return Err(Error::new((first, first), format!("more than {MAX_INSTRUCTIONS} instructions")));
        }
        if !comments.is_empty() {
            source.comments.insert(first, std::mem::take(&mut comments));
        }
        let text = logical(&mut reader, line, &mut source)?;
        let mut heredocs = announced(&text, source.escape);
        if heredocs.len() > MAX_HEREDOCS {
            return Err(Error::new((first, first), format!("more than {MAX_HEREDOCS} heredocs in one instruction")));
        }
        for heredoc in &mut heredocs {
            read_heredoc(&mut reader, heredoc, first)?;
        }
        if !text.trim().is_empty() {
            source.lines.push(Line { text: text.trim().to_owned(), lines: (first, reader.number), heredocs });
        }
    }
    Ok(source)
}

fn is_comment(line: &[u8]) -> bool {
    line.trim_ascii_start().starts_with(b"#")
}

/// Reads `# NAME=VALUE` lines, which count only before everything else.
fn directives(reader: &mut Reader<'_>, source: &mut Source) -> Result<(), Error> {
    let mut seen: Vec<String> = Vec::new();
    while let Some(line) = reader.rest.peek() {
        let text = String::from_utf8_lossy(line);
        let found = text.trim().strip_prefix('#').and_then(|text| text.split_once('='));
        let Some((name, value)) = found.map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim())) else {
            return Ok(());
        };
        let at = (reader.number + 1, reader.number + 1);
        if seen.contains(&name) {
            return Err(Error::new(at, format!("only one {name} parser directive can be used")));
        }
        match name.as_str() {
            "escape" => match value {
                "\\" => {}
                "`" => source.escape = '`',
                _ => return Err(Error::new(at, format!("invalid escape token '{value}' does not match ` or \\"))),
            },
            "syntax" => value.clone_into(&mut source.syntax),
            "check" => value.clone_into(&mut source.check),
            _ => return Ok(()),
        }
        seen.push(name);
        reader.next()?;
    }
    Ok(())
}

/// Joins a line with those that continue it. Comments between them are dropped.
fn logical<'a>(reader: &mut Reader<'a>, line: &'a [u8], source: &mut Source) -> Result<String, Error> {
    let first = reader.number;
    // Bytes of other encodings become U+FFFD, as with Docker. In a command that would change what runs.
    let is_command = line.trim_ascii_start().get(..3).is_some_and(|name| name.eq_ignore_ascii_case(b"RUN"));
    let decode = |reader: &Reader<'a>, line: &'a [u8]| match is_command {
        true => reader.text(line).map(Cow::Borrowed),
        false => Ok(String::from_utf8_lossy(line)),
    };
    let line = decode(reader, line)?;
    let (text, mut continues) = without_continuation(line.trim_start(), source.escape);
    let mut joined = text.to_owned();
    let mut has_gap = false;
    while continues {
        let Some(line) = reader.next()? else { break };
        if is_comment(line) {
            continue;
        }
        let line = decode(reader, line)?;
        if line.trim().is_empty() {
            has_gap = true;
            continue;
        }
        let (text, more) = without_continuation(&line, source.escape);
        joined.push_str(text);
        continues = more;
    }
    if has_gap {
        source.warnings.push(Warning {
            rule: "NoEmptyContinuation",
            description: "Empty continuation lines will become errors in a future release",
            text: "Empty continuation line".to_owned(),
            lines: (first, reader.number),
        });
    }
    Ok(joined)
}

/// The line without the escape character at its end, and whether there was one.
fn without_continuation(line: &str, escape: char) -> (&str, bool) {
    match line.trim_end_matches([' ', '\t']).strip_suffix(escape) {
        // A second escape character makes it a plain one.
        Some(text) if !text.ends_with(escape) => (text, true),
        _ => (line, false),
    }
}

/// The heredocs that an instruction announces.
fn announced(text: &str, escape: char) -> Vec<Heredoc> {
    let mut rest = text.trim();
    let mut name = rest.split_whitespace().next().unwrap_or_default();
    if name.eq_ignore_ascii_case("ONBUILD") {
        rest = rest[name.len()..].trim_start();
        name = rest.split_whitespace().next().unwrap_or_default();
    }
    if !["ADD", "COPY", "RUN"].iter().any(|known| name.eq_ignore_ascii_case(known)) || !rest.contains("<<") {
        return Vec::new();
    }
    with_heredocs_joined(raw_words(&rest[name.len()..], escape)).iter().filter_map(|word| heredoc(word)).collect()
}

/// Reads `<<NAME`, `<<-NAME` or `3<<NAME`.
fn heredoc(word: &str) -> Option<Heredoc> {
    let (_, name) = word.split_once("<<").filter(|(fd, _)| fd.bytes().all(|byte| byte.is_ascii_digit()))?;
    let (name, is_indented) = name.strip_prefix('-').map_or((name, false), |name| (name, true));
    let name = name.trim_start();
    let plain: String = name.chars().filter(|c| !matches!(c, '"' | '\'' | '\\')).collect();
    if plain.is_empty() || plain.contains('<') {
        return None;
    }
    let is_expanded = plain == name;
    Some(Heredoc { name: plain, word: word.to_owned(), content: String::new(), is_expanded, is_indented })
}

fn read_heredoc(reader: &mut Reader<'_>, heredoc: &mut Heredoc, first: u32) -> Result<(), Error> {
    while let Some(line) = reader.next()? {
        let line = reader.text(line)?;
        let end = if heredoc.is_indented { line.trim_start_matches('\t') } else { line };
        if end == heredoc.name {
            return Ok(());
        }
        heredoc.content.push_str(line);
        heredoc.content.push('\n');
    }
    let text = format!("unterminated heredoc: no line is {:?} alone", heredoc.name);
    Err(Error::new((first, first), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(content: &str) -> Vec<String> {
        read(content.as_bytes()).unwrap().lines.into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn continued_lines_are_joined_without_the_comments_between_them() {
        let content = "\u{feff}FROM a\r\n\n  RUN one && \\ \n# comment\n\n    two \\\\\nCMD x";
        assert_eq!(texts(content), ["FROM a", "RUN one &&     two \\\\", "CMD x"]);
        let source = read(content.as_bytes()).unwrap();
        assert_eq!(source.lines[1].lines, (3, 6));
        assert_eq!(source.warnings[0].rule, "NoEmptyContinuation");
    }

    #[test]
    fn directives_count_only_at_the_top() {
        let source = read(b"# syntax = docker/dockerfile:1\n# Escape=`\nRUN a `\nb\\").unwrap();
        assert_eq!((source.syntax.as_str(), source.escape), ("docker/dockerfile:1", '`'));
        assert_eq!(source.lines[0].text, "RUN a b\\");
        assert_eq!(read(b"\n# escape=`\nRUN a").unwrap().escape, '\\');
        assert_eq!(read(b"# other=1\n# escape=`\nRUN a").unwrap().escape, '\\');
        assert_eq!(read(b"# escape=x\n").unwrap_err().lines, (1, 1));
        assert!(read(b"# escape=`\n# escape=`\n").is_err());
    }

    #[test]
    fn heredocs_follow_their_instruction() {
        let source = read(b"RUN <<A 3<<-'B' cat\n$x # no comment \\\nA\n\ttab\n\tB\nRUN x \"<<C\"").unwrap();
        let [a, b] = &source.lines[0].heredocs[..] else { panic!("{source:?}") };
        assert_eq!((a.text().as_str(), a.is_expanded), ("$x # no comment \\\n", true));
        assert_eq!((b.text().as_str(), b.is_expanded), ("tab\n", false));
        assert_eq!(source.lines[1].text, "RUN x \"<<C\"");
        let open = read(b"FROM a\nCOPY <<EOF /x\ntext\n").unwrap_err();
        assert_eq!((open.lines, open.text.starts_with("unterminated heredoc")), ((2, 2), true));
    }

    #[test]
    fn a_space_may_follow_the_operator_of_a_heredoc_but_a_shift_is_none() {
        let source =
            read(b"RUN cat >/f << END\na\nEND\nRUN echo $((1 << n )) $(( 2 << 3))\nCOPY <<-  'B' /b\n\tb\nB").unwrap();
        let names =
            |at: usize| source.lines[at].heredocs.iter().map(|one| (&one.name[..], one.text())).collect::<Vec<_>>();
        assert_eq!([names(0), names(1), names(2)], [vec![("END", "a\n".into())], vec![], vec![("B", "b\n".into())]]);
    }

    #[test]
    fn other_encodings_are_read_except_in_commands() {
        assert_eq!(read(b"LABEL a=\xe9").unwrap().lines[0].text, "LABEL a=\u{fffd}");
        assert_eq!(read(b"RUN a \\\n\xe9").unwrap_err().text, "line 2 is not UTF-8");
    }

    #[test]
    fn sizes_have_limits() {
        let long = [b"RUN ".as_slice(), &vec![b'x'; MAX_LINE]].concat();
        assert!(read(&long).unwrap_err().text.contains("maximum allowed size"));
        assert!(read(&vec![b'\n'; MAX_SIZE + 1]).is_err());
    }
}
