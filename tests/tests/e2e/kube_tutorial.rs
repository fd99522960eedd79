//! The tutorial of `docs/kubernetes.md`: its commands in their order, and what the page says that they print.

use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::ensure;
use skep_tests::stand_ins::Archive;
use skep_tests::{Lab, Programs, eventually, images};

use crate::kubectl::kubectl_program;

const PAGE: &str = include_str!("../../../docs/kubernetes.md");

enum Step<'a> {
    /// A file that the reader saves.
    File(&'a str, &'a str),
    /// A command, with the lines that follow it.
    Command(&'a str, Vec<&'a str>),
}

/// The blocks below the heading.
fn steps() -> Vec<Step<'static>> {
    let (_, section) = PAGE.split_once("\n## Tutorial\n").expect("the page has a tutorial");
    let section = section.split("\n## ").next().unwrap_or_default();
    let mut steps = Vec::new();
    // Between two fences is a block, and after it text.
    for block in section.split("\n```").skip(1).step_by(2) {
        let (kind, text) = block.split_once('\n').expect("a fence ends its line");
        match kind {
            "yaml" => {
                let name = text.lines().next().and_then(|line| line.strip_prefix("# ")).expect("the file's name");
                steps.push(Step::File(name, text));
            }
            _ => {
                for command in text.strip_prefix("$ ").expect("a command comes first").split("\n$ ") {
                    let (command, output) = command.split_once('\n').unwrap_or((command, ""));
                    steps.push(Step::Command(command, output.lines().collect()));
                }
            }
        }
    }
    steps
}

/// Whether the output matches the page: `…` alone matches any lines, and within a word any characters.
fn is_like(page: &[&str], lines: &[&str]) -> bool {
    match page {
        [] => lines.is_empty(),
        ["…", rest @ ..] => (0..=lines.len()).any(|skipped| is_like(rest, &lines[skipped..])),
        [first, rest @ ..] => {
            lines.split_first().is_some_and(|(line, lines)| is_like_line(first, line) && is_like(rest, lines))
        }
    }
}

fn is_like_line(page: &str, line: &str) -> bool {
    let (page, line): (Vec<&str>, Vec<&str>) = (page.split_whitespace().collect(), line.split_whitespace().collect());
    page.len() == line.len() && page.iter().zip(&line).all(|(page, word)| is_like_word(page, word))
}

fn is_like_word(page: &str, word: &str) -> bool {
    // `12s`, `2m5s`
    let is_age =
        |word: &str| word.ends_with(['s', 'm']) && word.chars().all(|c| c.is_ascii_digit() || "ms".contains(c));
    match page.split_once('…') {
        Some((start, end)) => word.len() >= start.len() + end.len() && word.starts_with(start) && word.ends_with(end),
        None => page == word || (is_age(page) && is_age(word)),
    }
}

#[test]
fn a_page_differs_from_what_is_printed_only_where_it_says_so() {
    let page = ["NAME AGE", "…", "web-…  1/1  4s"];
    assert!(
        is_like(&page, &["NAME   AGE", "web-x1 1/1 12s"]) && is_like(&page, &["NAME AGE", "a", "b", "web-x1 1/1 2m5s"])
    );
    assert!(!is_like(&page, &["NAME AGE", "web-x1 0/1 4s"]) && !is_like(&page, &["NAME AGE", "web-x1 1/1 4s", "more"]));
}

#[test]
#[ignore = "needs root"]
fn the_tutorial_does_what_its_page_says() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    lab.docker("m1", "tag busybox:test busybox:1.37").expect("the image has another name");
    Archive::of(&["nginx:1.27", "nginx:1.28"]).expect("the stand-ins are unpacked").load(&lab);
    let home = tempfile::tempdir().expect("a temporary directory");
    let programs =
        [("kubectl", kubectl_program()), ("docker", skep_tests::docker_program()), ("skep", Programs::current().skep)];
    let path = home.path().join("bin");
    std::fs::create_dir(&path).expect("the directory is ours");
    for (name, program) in programs {
        // A program found on the PATH has no path of its own.
        if program.components().count() > 1 {
            symlink(program, path.join(name)).expect("the directory is ours");
        }
    }
    for step in steps() {
        match step {
            Step::File(name, text) => std::fs::write(home.path().join(name), text).expect("the directory is ours"),
            Step::Command(command, page) => {
                let printed = run(&lab, home.path(), command);
                let lines: Vec<&str> = printed.lines().filter(|line| !line.is_empty()).collect();
                assert!(is_like(&page, &lines), "$ {command}\n{printed}\nThe page says:\n{}", page.join("\n"));
            }
        }
    }
    eventually("nothing runs any longer", || {
        let services = lab.docker("m1", "service ls -q")?;
        ensure!(services.is_empty(), "{services}");
        Ok(())
    });
}

/// Runs a command on the node, in the reader's home.
fn run(lab: &Lab, home: &Path, command: &str) -> String {
    let home = home.display();
    let script = format!("export HOME={home} PATH={home}/bin:$PATH; cd {home}; {command}");
    lab.lab(&["exec", "m1", "--", "sh", "-c", &script]).unwrap_or_else(|error| panic!("$ {command}\n{error:#}"))
}
