//! Checks the commands that the manual, findings and errors advise against the grammar.

use std::path::{Path, PathBuf};

use clap::Command;

use super::Invocation;

fn grammar() -> Command {
    let mut skep = Invocation::grammar();
    skep.build();
    skep
}

/// Clap gives the value of such an argument to the global flag too: `route retry HOST` took it for the daemon's address.
#[test]
fn no_positional_argument_has_the_id_of_a_global_flag() {
    let skep = grammar();
    let globals = Vec::from_iter(skep.get_arguments().filter(|arg| arg.is_global_set()).map(clap::Arg::get_id));
    let mut left = vec![&skep];
    while let Some(command) = left.pop() {
        let taken = command.get_positionals().find(|arg| globals.contains(&arg.get_id()));
        assert!(taken.is_none(), "{}: {taken:?}", command.get_name());
        left.extend(command.get_subcommands());
    }
}

#[test]
fn each_advised_command_exists_with_its_flags() {
    let (skep, top) = (grammar(), Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    let mut files = vec![top.join("README.md")];
    for folder in ["docs", "agent", "api", "cli", "daemon", "manager", "proto"] {
        add_files(&top.join(folder), &mut files);
    }
    let (mut count, mut faults) = (0, Vec::new());
    for file in files {
        for advice in advised(&std::fs::read_to_string(&file).unwrap()) {
            count += 1;
            faults.extend(fault(&skep, &advice).map(|word| format!("{}: {word} in `skep {advice}`", file.display())));
        }
    }
    assert!(count > 1000 && faults.is_empty(), "of {count} commands:\n{}", faults.join("\n"));
}

fn add_files(folder: &Path, files: &mut Vec<PathBuf>) {
    for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("tests") {
            add_files(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "md" || extension == "rs") {
            files.push(path);
        }
    }
}

/// What follows `skep` in backticks, at the start of a string, or at the start of a line of an example.
fn advised(text: &str) -> Vec<String> {
    let is_start = |before: &str| {
        let line = before.rsplit('\n').next().unwrap_or_default();
        (before.ends_with(['`', '"']) && !before.ends_with("(b\"")) || ["    ", "$ ", "    $ "].contains(&line)
    };
    let starts = text.match_indices("skep ").filter(|(at, _)| is_start(&text[..*at]));
    let ends = ['`', '"', '\n', '|', ';', '#', '&', '\''];
    starts.filter_map(|(at, word)| Some(text[at + word.len()..].split(ends).next()?.to_owned())).collect()
}

/// The first word that the grammar lacks. Text that begins with no command is a sentence about skep.
fn fault<'a>(skep: &Command, advice: &'a str) -> Option<&'a str> {
    let mut words = advice.split_whitespace().peekable();
    let mut command = skep.find_subcommand(words.next()?)?;
    while let Some(word) = words.next_if(|word| {
        command.has_subcommands() && word.chars().all(|c| c.is_ascii_lowercase() || c == '-') && !word.starts_with('-')
    }) {
        match command.find_subcommand(word) {
            Some(verb) => command = verb,
            None if command.get_positionals().next().is_some() => break,
            None => return Some(word),
        }
    }
    // A placeholder stands for the verb.
    words.peek().filter(|word| !(command.has_subcommands() && word.starts_with('{')))?;
    // The flags after its first argument may be those of a program that it runs.
    let runs_program = command.get_positionals().any(clap::Arg::is_trailing_var_arg_set);
    let own = words.take_while(|word| *word != "--" && (!runs_program || word.starts_with('-')));
    let has = |name: &str| {
        command
            .get_arguments()
            .any(|arg| arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|all| all.contains(&name)))
    };
    let is_name = |name: &&str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
    };
    own.filter_map(|word| word.strip_prefix("--")?.split('=').next()).filter(is_name).find(|name| !has(name))
}
