//! Patterns of paths: `.dockerignore`, `--exclude`, and wildcards in sources of `COPY` (Dockerfile reference,
//! ".dockerignore file"; moby/patternmatcher).

use regex::bytes::Regex;

use crate::path::clean_relative;

/// Limit on the lines of one `.dockerignore`. Each costs time for each file.
const MAX_PATTERNS: usize = 10_000;
/// Limit on the bytes of all patterns with wildcards. Compiled, each takes some hundred times its length.
const MAX_WILDCARD_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IgnoreError {
    #[error("syntax error in pattern {0:?}")]
    Syntax(String),
    #[error("more than {MAX_PATTERNS} patterns")]
    TooMany,
    #[error("the patterns with wildcards have more than {} KiB", MAX_WILDCARD_BYTES >> 10)]
    TooLong,
}

/// One pattern: `*` and `?` match no slash, `**` matches any folders.
#[derive(Debug, Clone)]
pub struct Glob {
    matcher: Matcher,
}

#[derive(Debug, Clone)]
enum Matcher {
    /// A path without wildcards.
    Exact(Vec<u8>),
    Pattern(Regex),
}

impl Glob {
    /// Compiles a pattern relative to the folder.
    ///
    /// # Errors
    /// [`IgnoreError::Syntax`].
    pub fn new(pattern: &str) -> Result<Self, IgnoreError> {
        let clean = clean_relative(pattern);
        if !Self::has_wildcard(&clean) {
            return Ok(Self { matcher: Matcher::Exact(clean.into_bytes()) });
        }
        let wrong = || IgnoreError::Syntax(pattern.to_owned());
        let regex = Regex::new(&format!("(?s-u)^{}$", translate(&clean).ok_or_else(wrong)?)).map_err(|_| wrong())?;
        Ok(Self { matcher: Matcher::Pattern(regex) })
    }

    /// Whether a path has characters with a meaning.
    pub fn has_wildcard(pattern: &str) -> bool {
        pattern.contains(['*', '?', '[', '\\'])
    }

    /// Whether the whole path matches.
    pub fn is_match(&self, path: &[u8]) -> bool {
        match &self.matcher {
            Matcher::Exact(exact) => exact == path,
            Matcher::Pattern(regex) => regex.is_match(path),
        }
    }

    /// Whether the path or a folder above it matches.
    fn covers(&self, path: &[u8]) -> bool {
        if let Matcher::Exact(exact) = &self.matcher {
            return path.strip_prefix(&exact[..]).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"));
        }
        let above = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(at, _)| &path[..at]);
        self.is_match(path) || above.into_iter().any(|dir| self.is_match(dir))
    }
}

fn translate(pattern: &str) -> Option<String> {
    let mut made = String::new();
    let mut rest = pattern;
    while let Some(c) = rest.chars().next() {
        if let Some(after) = rest.strip_prefix("**") {
            match after.strip_prefix('/') {
                Some(after) => {
                    made.push_str("(?:.*/)?");
                    rest = after;
                }
                None => {
                    made.push_str(".*");
                    rest = after;
                }
            }
            continue;
        }
        rest = &rest[c.len_utf8()..];
        match c {
            '*' => made.push_str("[^/]*"),
            '?' => made.push_str("(?u:[^/])"),
            '[' => {
                let end = rest.char_indices().skip(1).find(|(_, c)| *c == ']')?.0;
                let class = &rest[..end];
                let after = &rest[end + 1..];
                let (negated, class) = class.strip_prefix('^').map_or(("", class), |class| ("^/", class));
                let class = class.replace('\\', "\\\\").replace('[', "\\[").replace("&&", "\\&&").replace("--", "\\--");
                made.push_str(&format!("(?u:[{negated}{}])", class.replace("~~", "\\~~")));
                rest = after;
            }
            '\\' => {
                let escaped = rest.chars().next()?;
                rest = &rest[escaped.len_utf8()..];
                made.push_str(&regex::escape(&escaped.to_string()));
            }
            c => made.push_str(&regex::escape(&c.to_string())),
        }
    }
    Some(made)
}

/// The patterns of a `.dockerignore`. The last one that matches a path, or a folder above it, decides.
#[derive(Debug, Clone, Default)]
pub struct Ignore {
    /// With whether it brings paths back (`!`).
    patterns: Vec<(Glob, bool)>,
}

impl Ignore {
    /// The patterns in the text of a `.dockerignore`.
    pub fn lines(text: &str) -> Vec<String> {
        let lines = text.split(['\n', '\r']).filter(|line| !line.starts_with('#')).map(str::trim);
        lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }

    /// The pattern that excludes exactly this path.
    pub fn literal(path: &str) -> String {
        let mut pattern = String::new();
        for character in path.chars() {
            if "*?[\\!".contains(character) {
                pattern.push('\\');
            }
            pattern.push(character);
        }
        pattern
    }

    /// Compiles patterns, exceptions (`!`) included.
    ///
    /// # Errors
    /// [`IgnoreError`].
    pub fn new(patterns: &[String]) -> Result<Self, IgnoreError> {
        if patterns.len() > MAX_PATTERNS {
            return Err(IgnoreError::TooMany);
        }
        let wildcards = patterns.iter().filter(|pattern| Glob::has_wildcard(pattern));
        if wildcards.map(String::len).sum::<usize>() > MAX_WILDCARD_BYTES {
            return Err(IgnoreError::TooLong);
        }
        let mut compiled = Vec::with_capacity(patterns.len());
        for pattern in patterns {
            let (text, is_exception) = pattern.strip_prefix('!').map_or((&pattern[..], false), |text| (text, true));
            if text.trim().is_empty() {
                return Err(IgnoreError::Syntax(pattern.clone()));
            }
            // The folder itself is never excluded.
            if !clean_relative(text.trim()).is_empty() {
                compiled.push((Glob::new(text.trim())?, is_exception));
            }
        }
        Ok(Self { patterns: compiled })
    }

    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Whether the path, relative to the folder, is left out.
    pub fn excludes(&self, path: &[u8]) -> bool {
        self.patterns.iter().rfind(|(glob, _)| glob.covers(path)).is_some_and(|(_, is_exception)| !is_exception)
    }

    /// Whether something below an excluded folder may still be included.
    pub fn has_exceptions(&self) -> bool {
        self.patterns.iter().any(|(_, is_exception)| *is_exception)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excluded(lines: &str, path: &str) -> bool {
        Ignore::new(&Ignore::lines(lines)).unwrap().excludes(path.as_bytes())
    }

    #[test]
    fn patterns_match_as_in_the_reference() {
        for (lines, path, expected) in [
            ("*/temp*", "somedir/temporary.txt", true),
            ("*/temp*", "a/b/temporary.txt", false),
            ("*/*/temp*", "somedir/subdir/temporary.txt", true),
            ("temp?", "tempa", true),
            ("temp?", "temp/a", false),
            ("**/*.go", "a.go", true),
            ("**/*.go", "a/b/c.go", true),
            ("node_modules", "node_modules/a/b", true),
            ("node_modules", "x/node_modules", false),
            ("/build/", "build/x", true),
            ("docs/**", "docs/a/b", true),
            ("*.md\n!README.md", "README.md", false),
            ("*.md\n!README.md", "OTHER.md", true),
            ("*.md\n!README*.md\nREADME-secret.md", "README-secret.md", true),
            ("a\n!a/b", "a/b/c", false),
            ("a\n!a/b", "a/c", true),
            ("*\n!src", "src/main.rs", false),
            ("*\n!src", "target/x", true),
            ("[a-c]x", "bx", true),
            ("[^a-c]x", "bx", false),
            ("\\*", "*", true),
            ("\\*", "a", false),
            (".", "a", false),
            ("# a\n\n  b  ", "b", true),
            ("?", "é", true),
            ("# a\r.env\rb", ".env", true),
        ] {
            assert_eq!(excluded(lines, path), expected, "{lines:?} {path}");
        }
    }

    #[test]
    fn a_broken_pattern_is_named() {
        assert_eq!(Ignore::new(&["[a".into()]).unwrap_err(), IgnoreError::Syntax("[a".into()));
        assert_eq!(Ignore::new(&["!".into()]).unwrap_err(), IgnoreError::Syntax("!".into()));
    }
}
