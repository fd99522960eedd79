//! The checks that need nothing but the text.

use super::add;
use crate::instruction::{Command, Instruction, Kind};
use crate::stages::{Dockerfile, Stage};
use crate::{Lines, Warning};

fn word(text: &str) -> &str {
    text.split_whitespace().next().unwrap_or_default()
}

/// All instructions should be written in the same case.
pub fn casing(file: &Dockerfile, found: &mut Vec<Warning>) {
    let froms = file.stages.iter().map(|stage| (word(&stage.text), stage.lines));
    let others = file.stages.iter().flat_map(|stage| &stage.instructions).map(|i| (word(&i.text), i.lines));
    let words: Vec<(&str, Lines)> = froms.chain(others).collect();
    let is_lower = |word: &str| !word.contains(|c: char| c.is_ascii_uppercase());
    let lower = words.iter().filter(|(word, _)| is_lower(word)).count();
    let (majority, wants_lower) = if lower * 2 > words.len() { ("lowercase", true) } else { ("uppercase", false) };
    for (word, lines) in words {
        let fits = if wants_lower { is_lower(word) } else { !word.contains(|c: char| c.is_ascii_lowercase()) };
        if !fits {
            let text = format!("Command '{word}' should match the case of the command majority ({majority})");
            add(found, "ConsistentInstructionCasing", "Write all instructions in the same case", text, lines);
        }
    }
}

pub fn stage_name(before: &[Stage], stage: &Stage, found: &mut Vec<Warning>) {
    let words: Vec<&str> = stage.text.split_whitespace().collect();
    if stage.platform == "$TARGETPLATFORM" || stage.platform == "${TARGETPLATFORM}" {
        let text = format!(
            "Setting platform to predefined {} in FROM is redundant as this is the default behavior",
            stage.platform
        );
        add(found, "RedundantTargetPlatform", "The target platform is the default", text, stage.lines);
    }
    let [.., keyword, name] = words[..] else { return };
    if stage.name.is_empty() {
        return;
    }
    let is_upper = |word: &str| word.contains(|c: char| c.is_ascii_uppercase());
    if is_upper(keyword) != is_upper(words[0]) {
        let text = format!("'{keyword}' and '{}' keywords' casing do not match", words[0]);
        add(found, "FromAsCasing", "Write FROM and AS in the same case", text, stage.lines);
    }
    if is_upper(name) {
        let text = format!("Stage name '{name}' should be lowercase");
        add(found, "StageNameCasing", "Write names of stages in lower case", text, stage.lines);
    }
    if matches!(stage.name.as_str(), "scratch" | "context") {
        let text = format!("Stage name should not use the same name as reserved stage \"{}\"", stage.name);
        add(found, "ReservedStageName", "The name has a meaning of its own", text, stage.lines);
    }
    if before.iter().any(|other| other.name == stage.name) {
        let text = format!("Duplicate stage name \"{name}\", stage names should be unique");
        add(found, "DuplicateStageName", "The later stage of a name counts", text, stage.lines);
    }
}

/// What a stage has set, for those that begin with it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Inherited {
    pub has_workdir: bool,
    pub has_shell: bool,
}

pub fn instructions(stage: &Stage, inherited: Inherited, found: &mut Vec<Warning>) -> Inherited {
    let mut once: [Option<Lines>; 3] = [None; 3];
    let Inherited { mut has_workdir, mut has_shell } = inherited;
    for Instruction { kind, text, lines } in &stage.instructions {
        let name = word(text).to_ascii_uppercase();
        let at = match kind {
            Kind::Cmd(_) => Some(0),
            Kind::Entrypoint(_) => Some(1),
            Kind::Healthcheck(_) => Some(2),
            _ => None,
        };
        if let Some(earlier) = at.and_then(|at| once[at].replace(*lines)) {
            let text = format!(
                "Multiple {name} instructions should not be used in the same stage because only the last one will be used"
            );
            add(found, "MultipleInstructionsDisallowed", "Only the last one of these counts", text, earlier);
        }
        match kind {
            Kind::Shell(_) => has_shell = true,
            Kind::Cmd(Command::Shell(_)) | Kind::Entrypoint(Command::Shell(_)) if !has_shell => {
                let text = format!(
                    "JSON arguments recommended for {name} to prevent unintended behavior related to OS signals"
                );
                add(found, "JSONArgsRecommended", "A shell passes no signals to the program", text, *lines);
            }
            Kind::Maintainer(_) => {
                let text = "Maintainer instruction is deprecated in favor of using label".to_owned();
                add(
                    found,
                    "MaintainerDeprecated",
                    "LABEL org.opencontainers.image.authors says the same",
                    text,
                    *lines,
                );
            }
            Kind::Workdir(dir) => {
                if !has_workdir && !dir.starts_with(['/', '$', '"']) {
                    let text =
                        format!("Relative workdir {dir:?} can have unexpected results if the base image changes");
                    add(found, "WorkdirRelativePath", "Begin with an absolute path", text, *lines);
                }
                has_workdir = true;
            }
            Kind::Env(pairs) | Kind::Label(pairs) => {
                let first = text[word(text).len()..].trim_start();
                if !word(first).contains('=') {
                    let text =
                        format!("\"{name} key=value\" should be used instead of legacy \"{name} key value\" format");
                    add(found, "LegacyKeyValueFormat", "A second pair would become part of the value", text, *lines);
                }
                if matches!(kind, Kind::Env(_)) {
                    pairs.iter().for_each(|(key, _)| secret(&name, key, *lines, found));
                }
            }
            Kind::Arg(arguments) => arguments.iter().for_each(|(key, _)| secret(&name, key, *lines, found)),
            Kind::Expose(words) => {
                words.iter().filter(|port| !port.contains('$')).for_each(|port| expose(port, *lines, found))
            }
            _ => {}
        }
    }
    Inherited { has_workdir, has_shell }
}

fn expose(port: &str, lines: Lines, found: &mut Vec<Warning>) {
    if port.split_once('/').is_some_and(|(_, protocol)| protocol.contains(|c: char| c.is_ascii_uppercase())) {
        let text = format!("Defined protocol '{port}' in EXPOSE instruction should be lowercase");
        add(found, "ExposeProtoCasing", "Write protocols in lower case", text, lines);
    }
    if port.trim_start_matches(':').contains(':') {
        let text = format!("EXPOSE instruction should not define an IP address or host-port mapping, found '{port}'");
        add(found, "ExposeInvalidFormat", "An image names the ports of its containers only", text, lines);
    }
}

/// A comment right above a named stage or an argument describes it, and begins with its name.
pub fn descriptions(file: &Dockerfile, found: &mut Vec<Warning>) {
    let mut check = |instruction: &str, names: &[&str], lines: Lines| {
        let Some(comment) = file.comments.get(&lines.0).and_then(|comments| comments.last()) else { return };
        if !names.contains(&word(comment)) {
            let name = if let [only] = names { only } else { "<arg_key>" };
            let text = format!("Comment for {instruction} should follow the format: `# {name} <description>`");
            add(found, "InvalidDefinitionDescription", "Put an empty line below other comments", text, lines);
        }
    };
    for same in file.arguments.chunk_by(|a, b| a.lines == b.lines) {
        check("ARG", &same.iter().map(|argument| &argument.name[..]).collect::<Vec<_>>(), same[0].lines);
    }
    for stage in &file.stages {
        if !stage.name.is_empty() {
            check("FROM", &[&stage.name], stage.lines);
        }
        for instruction in &stage.instructions {
            if let Kind::Arg(all) = &instruction.kind {
                check("ARG", &all.iter().map(|(name, _)| &name[..]).collect::<Vec<_>>(), instruction.lines);
            }
        }
    }
}

/// Warns of a name that looks like that of a secret: the image's history shows the value.
fn secret(instruction: &str, key: &str, lines: Lines, found: &mut Vec<Warning>) {
    const SECRET: [&str; 9] =
        ["apikey", "auth", "credential", "credentials", "key", "password", "pword", "passwd", "secret"];
    let lower = key.to_ascii_lowercase();
    let mut words = lower.split('_');
    if words.clone().any(|word| matches!(word, "public" | "file" | "version")) {
        return;
    }
    if words.any(|word| SECRET.contains(&word) || word == "token") {
        let text = format!("Do not use ARG or ENV instructions for sensitive data ({instruction} \"{key}\")");
        add(found, "SecretsUsedInArgOrEnv", "Use RUN --mount=type=secret: the image shows this value", text, lines);
    }
}
