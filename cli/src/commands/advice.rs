//! Checks the commands that the manual, findings and errors advise: each is in the grammar, and a test runs it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Command;

use super::Invocation;

/// These need rented servers or a Swarm. The scripts that have those run the command through a function of their own.
const OF_OTHER_MACHINES: [&str; 3] = ["cluster create", "node add", "import swarm"];

fn grammar() -> Command {
    let mut skep = Invocation::grammar();
    skep.build();
    skep
}

/// Clap gives the value of such an argument to the global flag too: `route retry HOST` took it for the daemon's address.
#[test]
fn no_positional_argument_has_the_id_of_a_global_flag() {
    let skep = grammar();
    let globals: Vec<_> = skep.get_arguments().filter(|arg| arg.is_global_set()).map(clap::Arg::get_id).collect();
    let mut left = vec![&skep];
    while let Some(command) = left.pop() {
        let taken = command.get_positionals().find(|arg| globals.contains(&arg.get_id()));
        assert!(taken.is_none(), "{}: {taken:?}", command.get_name());
        left.extend(command.get_subcommands());
    }
}

#[test]
fn each_advised_command_exists_and_is_run_by_a_test_with_its_flags() {
    let skep = grammar();
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let folders = ["README.md", "docs", "agent", "api", "cli", "daemon", "manager", "proto"];
    let is_advising = |path: &Path| {
        let name = path.strip_prefix(&top).unwrap().to_string_lossy();
        // The reference of commands is the grammar itself.
        !name.contains("tests") && !name.ends_with("commands.md") && !name.ends_with("advice.rs")
    };
    let mut used = BTreeMap::new();
    let mut faults = BTreeSet::new();
    let mut tested = Vec::new();
    for (file, text) in folders.iter().flat_map(|folder| texts(&top.join(folder))) {
        if !is_advising(&file) || file.extension().is_none_or(|extension| extension != "md" && extension != "rs") {
            continue;
        }
        // `tests/e2e/manual.rs` types these sessions.
        let sessions = text.split("```console\n").skip(1).filter_map(|block| block.split("```").next());
        tested.extend(sessions.flat_map(str::lines).filter(|line| line.contains("$ ")).map(words));
        for advice in advised(text.split("#[cfg(test)]\nmod tests {").next().unwrap()) {
            match uses(&skep, &advice) {
                Ok(found) => used.extend(found.into_iter().map(|one| (one, file.clone()))),
                Err(word) => drop(faults.insert(format!("{}: {word} in `skep {advice}`", file.display()))),
            }
        }
    }
    for (_, text) in
        ["tests/tests", "tests/src", "tests/scripts", "tests/drill"].iter().flat_map(|f| texts(&top.join(f)))
    {
        let is_other = |line: &str| ["docker(", "docker ", "//!", "///", "# "].iter().any(|mark| line.contains(mark));
        tested.extend(text.lines().filter(|line| !is_other(line)).map(words));
    }
    for ((verbs, flag), file) in used.iter().filter(|((verbs, _), _)| !OF_OTHER_MACHINES.contains(&verbs.as_str())) {
        let parts = [format!(" {verbs} "), format!(" {flag} ")];
        if !tested.iter().any(|line| parts.iter().all(|part| line.contains(part.trim_end_matches("  ")))) {
            faults.insert(format!("{}: no test runs `skep {verbs} {flag}`: add it to advice.sh", file.display()));
        }
    }
    assert!(used.len() > 200 && faults.is_empty(), "{}", faults.into_iter().collect::<Vec<_>>().join("\n"));
}

/// The files in a folder and below it, each with its text.
fn texts(path: &Path) -> Vec<(PathBuf, String)> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| texts(&entry.unwrap().path())).collect(),
        Err(_) => std::fs::read_to_string(path).map(|text| (path.to_owned(), text)).into_iter().collect::<Vec<_>>(),
    }
}

/// A line of a test without its punctuation, with a space around each word, and with what the harness adds to it.
fn words(line: &str) -> String {
    let line = line.replace("--daemon-arg", "daemon").replace(".lab(", " lab --dir lab ");
    let words = line.split([' ', '"', '\'', ',', '[', ']', '(', ')', '&', '=']).filter(|word| !word.is_empty());
    format!(" {} ", words.into_iter().collect::<Vec<_>>().join(" "))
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

/// The command's verbs alone, and with each of its flags. Text that begins with no command is a sentence about skep.
///
/// # Errors
/// The first word that the grammar lacks.
fn uses<'a>(skep: &Command, advice: &'a str) -> Result<Vec<(String, String)>, &'a str> {
    let mut words = advice.split_whitespace().peekable();
    let Some(mut command) =
        words.next().and_then(|word| skep.find_subcommand(word).filter(|found| !found.is_hide_set()))
    else {
        return Ok(Vec::new());
    };
    let mut verbs = command.get_name().to_owned();
    while let Some(word) = words.next_if(|word| {
        command.has_subcommands() && word.chars().all(|c| c.is_ascii_lowercase() || c == '-') && !word.starts_with('-')
    }) {
        match command.find_subcommand(word) {
            Some(verb) => {
                command = verb;
                verbs = format!("{verbs} {word}");
            }
            None if command.get_positionals().next().is_some() => break,
            None => return Err(word),
        }
    }
    // It names a group of commands, or a placeholder stands for the verb.
    if command.has_subcommands() && words.peek().is_none_or(|word| word.starts_with('{')) {
        return Ok(Vec::new());
    }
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
    let flags = own.filter_map(|word| word.strip_prefix("--")?.split('=').next()).filter(is_name);
    let flags = flags.map(|name| if has(name) { Ok(format!("--{name}")) } else { Err(name) });
    flags.chain([Ok(String::new())]).map(|flag| Ok((verbs.clone(), flag?))).collect()
}
