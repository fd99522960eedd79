//! Writes `docs/reference/commands.md` from the grammar, and checks that it is current.

use std::fmt::Write;
use std::path::Path;

use clap::{Arg, Command};

use super::Invocation;
use super::help::GROUPS;

const RECORD: &str = "SKEP_RECORD=1 cargo test -p skep --lib reference";

fn page() -> String {
    let mut skep = Invocation::grammar().disable_help_subcommand(true);
    skep.build();
    let mut page = format!(
        "# Commands\n\nEvery command of `skep`, as `skep COMMAND --help` describes it. This page is generated\n\
         (`{RECORD}`).\n\n| | |\n|---|---|\n"
    );
    let group =
        |names: &[&str]| names.iter().filter_map(|name| skep.find_subcommand(name)).cloned().collect::<Vec<_>>();
    for (title, names) in GROUPS {
        let links = group(names).into_iter().map(|command| format!("[{0}](#skep-{0})", command.get_name()));
        writeln!(page, "| {title} | {} |", links.into_iter().collect::<Vec<_>>().join(", ")).unwrap();
    }
    page.push_str("\nAll commands take these flags:\n");
    table(&mut page, skep.get_arguments().filter(|arg| arg.is_global_set()));
    let mut sections = Sections { page, seen: Vec::new() };
    for (title, names) in GROUPS {
        writeln!(sections.page, "\n## {title}").unwrap();
        for mut command in group(names) {
            sections.add("skep", &mut command);
        }
    }
    sections.page
}

struct Sections {
    page: String,
    /// The description and table of each command so far, with its name: many have two names.
    seen: Vec<(String, String)>,
}

impl Sections {
    fn add(&mut self, parent: &str, command: &mut Command) {
        let name = format!("{parent} {}", command.get_name());
        let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
        let usage = command.render_usage().to_string().replace("Usage: ", "").replace("\n       ", "\n");
        let mut flags = String::new();
        table(&mut flags, command.get_arguments().filter(|arg| !arg.is_global_set()));
        writeln!(self.page, "\n### {name}\n").unwrap();
        let text = format!("{about}{flags}");
        if let Some((_, first)) = self.seen.iter().find(|(seen, _)| !flags.is_empty() && *seen == text) {
            writeln!(self.page, "The same as [`{first}`](#{}).", first.replace(' ', "-")).unwrap();
            return;
        }
        writeln!(self.page, "{}", wrapped(&escaped(&about))).unwrap();
        if !command.is_subcommand_required_set() {
            write!(self.page, "\n```text\n{usage}\n```\n{flags}").unwrap();
        }
        self.seen.push((text, name.clone()));
        for verb in command.get_subcommands_mut().filter(|verb| !verb.is_hide_set()) {
            self.add(&name, verb);
        }
    }
}

fn table<'a>(page: &mut String, args: impl Iterator<Item = &'a Arg>) {
    let is_shown = |arg: &&Arg| !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str());
    let rows: String = args.filter(is_shown).filter_map(row).collect();
    if !rows.is_empty() {
        write!(page, "\n| | |\n|---|---|\n{rows}").unwrap();
    }
}

/// `None` for an argument that the usage line explains.
fn row(arg: &Arg) -> Option<String> {
    let mut help = arg.get_help().map(|help| escaped(&help.to_string())).unwrap_or_default();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set() && !arg.is_hide_possible_values_set());
        let values: Vec<_> = values.map(|value| format!("`{}`", value.get_name())).collect();
        if !values.is_empty() {
            write!(help, " ({})", values.join(", ")).unwrap();
        }
        if let ([default], false) = (arg.get_default_values(), arg.is_hide_default_value_set()) {
            write!(help, " (default `{}`)", default.display()).unwrap();
        }
    }
    if let Some(variable) = arg.get_env() {
        write!(help, " (`{}`)", variable.display()).unwrap();
    }
    let short = if arg.get_long().is_some() { arg.get_short().map(|short| format!("-{short}, ")) } else { None };
    let row = format!("`{}{arg}` \0 {}", short.unwrap_or_default(), help.trim()).replace('|', "\\|");
    (!help.is_empty() || !arg.is_positional()).then(|| format!("| {} |\n", row.replace('\0', "|")))
}

/// Help is plain text, except for its backticks.
fn escaped(text: &str) -> String {
    let plain = |part: &str| part.replace('<', "&lt;").replace('*', "\\*");
    let parts = text.split('`').enumerate().map(|(index, part)| if index % 2 == 0 { plain(part) } else { part.into() });
    parts.into_iter().collect::<Vec<_>>().join("`")
}

fn wrapped(text: &str) -> String {
    let paragraph = |paragraph: &str| {
        let mut lines: Vec<String> = Vec::new();
        for word in paragraph.split_whitespace() {
            match lines.last_mut() {
                Some(line) if line.len() + word.len() < 120 => write!(line, " {word}").unwrap(),
                _ => lines.push(word.to_owned()),
            }
        }
        lines.join("\n")
    };
    text.split("\n\n").map(paragraph).collect::<Vec<_>>().join("\n\n")
}

#[test]
fn the_page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/commands.md");
    let page = page();
    if std::env::var_os("SKEP_RECORD").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).is_ok_and(|kept| kept == page),
        "docs/reference/commands.md is old: run {RECORD}"
    );
}
