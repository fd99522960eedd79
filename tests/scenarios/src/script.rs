//! The text of a scenario. A step begins at the start of a line, and the indented lines below it are its output, or the
//! content of a file.

use std::fmt;

use anyhow::{Context, ensure};

const INDENT: &str = "  ";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script(pub Vec<Step>);

/// Comments and empty lines are steps that do nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Of its first line, from 1.
    pub number: usize,
    pub line: String,
    pub body: Vec<String>,
}

impl Script {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let mut steps: Vec<Step> = Vec::new();
        let lines: Vec<&str> = text.lines().collect();
        for (&line, number) in lines.iter().zip(1..) {
            let next = lines[number..].iter().find(|next| !next.is_empty());
            let is_within_step = line.is_empty() && next.is_some_and(|next| next.starts_with(INDENT));
            if let Some(indented) = if is_within_step { Some(line) } else { line.strip_prefix(INDENT) } {
                let step = steps.last_mut().filter(|step| !step.is_remark());
                let step = step.with_context(|| format!("line {number} is indented, but follows no step"))?;
                step.body.push(indented.into());
            } else {
                ensure!(!line.starts_with(char::is_whitespace), "line {number}: indent by two spaces");
                steps.push(Step { number, line: line.into(), body: Vec::new() });
            }
        }
        ensure!(
            steps.first().is_some_and(|step| step.line.starts_with("# ")),
            "begin with a comment that states the rule"
        );
        Ok(Self(steps))
    }

    /// The first step whose output differs.
    pub fn difference(&self, actual: &Self) -> Option<String> {
        let (expected, actual) = self.0.iter().zip(&actual.0).find(|(expected, actual)| expected != actual)?;
        let mark =
            |sign: char, step: &Step| step.body.iter().map(|line| format!("\n{sign} {line}")).collect::<String>();
        Some(format!("line {}: {}{}{}", expected.number, expected.line, mark('-', expected), mark('+', actual)))
    }
}

impl Step {
    pub fn is_remark(&self) -> bool {
        self.line.is_empty() || self.line.starts_with('#')
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Step { line, body, .. } in &self.0 {
            writeln!(f, "{line}")?;
            body.iter().try_for_each(|line| writeln!(f, "{}{line}", if line.is_empty() { "" } else { INDENT }))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_written_as_it_was_read_and_a_difference_names_its_line() {
        let text = "# A rule.\n\nfile a\n  one:\n\n    two\n$ command\n  out\n";
        let script = Script::parse(text).unwrap();
        assert_eq!(script.to_string(), text);
        let other = Script::parse(&text.replace("out", "other")).unwrap();
        assert_eq!(script.difference(&other).unwrap(), "line 7: $ command\n- out\n+ other");
    }

    #[test]
    fn output_without_its_step_is_refused() {
        let error = Script::parse("# A rule.\n$ command\n# Remark.\n  out\n").unwrap_err();
        assert_eq!(error.to_string(), "line 4 is indented, but follows no step");
    }
}
