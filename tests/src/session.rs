//! Types the sessions of the manual into a lab, and compares what is printed with the page.
//!
//! A session is the `console` blocks of a page. A prompt names its node (`w1$`; `$` is `m1`), and the lines after a
//! command are its output, without empty ones. In the output `…` alone matches any lines, and within a word any
//! characters. In a command, a word with `…` is the latest printed word that it matches, as a reader would copy it.
//! A `yaml` block is a file that the reader saves, named by its first line.
//!
//! A lab has no package and no systemd, so `apt install` and `systemctl` start and stop the node's daemon instead.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use tempfile::TempDir;

use crate::{Lab, Programs, docker_program, eventually, host};

/// The address of `m1` in the manual.
const MANAGER_ADDRESS: &str = "192.0.2.11";
const DEFAULT_ROOT: &str = "/var/lib/skep";
/// Words of commands that only read. These are repeated until the cluster has settled, as a reader would do.
const READS: [&str; 6] = ["ls", "ps", "info", "doctor", "failures", "curl"];

/// A fenced block of a page.
pub struct Block<'a> {
    language: &'a str,
    text: &'a str,
}

/// The blocks between a heading, such as `## Tutorial`, and the next heading of the second level.
///
/// # Panics
/// When the page has no session there.
pub fn blocks<'a>(page: &'a str, heading: &str) -> Vec<Block<'a>> {
    let (_, section) = page.split_once(&format!("{heading}\n")).expect("the page has the heading");
    let section = section.split("\n## ").next().unwrap_or_default();
    let fenced = section.split("\n```").skip(1).step_by(2);
    let blocks: Vec<Block<'a>> = fenced
        .map(|block| block.split_once('\n').expect("a fence ends its line"))
        .filter(|(language, _)| ["console", "yaml"].contains(language))
        .map(|(language, text)| Block { language, text })
        .collect();
    assert!(!blocks.is_empty(), "no session follows {heading}");
    blocks
}

/// A reader of the manual, with a home directory that all nodes share.
pub struct Reader {
    home: TempDir,
    printed: String,
}

impl Reader {
    /// A reader who has `skep`, `docker`, and these further programs by their names.
    ///
    /// # Panics
    /// When the home directory cannot be made.
    pub fn new(more: &[(&str, PathBuf)]) -> Self {
        // A page does not say on which node its files are saved.
        let reader = Self { home: crate::shared_folder(), printed: String::new() };
        let path = reader.home.path().join("bin");
        std::fs::create_dir(&path).expect("the directory is ours");
        for (name, program) in [("docker", docker_program()), ("skep", Programs::current().skep)].iter().chain(more) {
            // A program found on the PATH has no path of its own.
            if program.components().count() > 1 {
                symlink(program, path.join(name)).expect("the directory is ours");
            }
        }
        std::fs::write(reader.config(), "{}").expect("the directory is ours");
        reader
    }

    /// The file that stands for `/etc/skep/daemon.yml`.
    pub fn config(&self) -> PathBuf {
        self.home.path().join("daemon.yml")
    }

    /// Saves the files and types the commands of the blocks.
    ///
    /// # Panics
    /// When a command fails, or prints something else than the page.
    pub fn follow(&mut self, lab: &mut Lab, blocks: &[Block<'_>]) {
        for block in blocks {
            if block.language == "yaml" {
                let path = block.text.lines().next().and_then(|line| line.strip_prefix("# "));
                let name = path.and_then(|path| Path::new(path).file_name()).expect("the file's name comes first");
                std::fs::write(self.home.path().join(name), block.text).expect("the directory is ours");
                continue;
            }
            let text = block.text.replace(MANAGER_ADDRESS, &lab.address("m1"));
            let mut lines = text.lines().peekable();
            while let Some(line) = lines.next() {
                let (node, command) = prompt(line).expect("a command comes first");
                let page: Vec<&str> = std::iter::from_fn(|| lines.next_if(|line| prompt(line).is_none())).collect();
                self.enter(lab, node, command, &page);
            }
        }
    }

    fn enter(&mut self, lab: &mut Lab, node: &str, command: &str, page: &[&str]) {
        match command {
            "apt install -y ./skep_*.deb" | "systemctl restart skep" => lab.restart_with(&Programs::current(), &[node]),
            "systemctl stop skep" => stop(lab, node),
            "systemctl start skep" => drop(lab.lab(&["start", node]).expect("the daemon starts")),
            _ if command.split(' ').any(|word| READS.contains(&word)) => {
                eventually(&format!("{node}$ {command}"), || self.run(lab, node, command, page));
            }
            _ => self.run(lab, node, command, page).unwrap_or_else(|error| panic!("{node}$ {command}\n{error:#}")),
        }
    }

    fn run(&mut self, lab: &Lab, node: &str, command: &str, page: &[&str]) -> anyhow::Result<()> {
        let words: Vec<&str> = command.split(' ').map(|word| self.copied(word)).collect();
        let command = words.join(" ").replace(DEFAULT_ROOT, &lab.daemon_root(node).to_string_lossy());
        let home = self.home.path().display();
        let config = self.config();
        let setup = format!("export HOME={home} PATH={home}/bin:$PATH SKEP_CONFIG={}; cd {home}", config.display());
        // The output goes to a file, to have both streams in their order, also of a command that fails.
        let script = format!("{setup}; exec >.output 2>&1; {command}");
        let status = lab.lab(&["exec", node, "--", "sh", "-c", &script]);
        let printed = std::fs::read_to_string(self.home.path().join(".output"))?;
        ensure!(status.is_ok(), "the command failed: {status:?}\n{printed}");
        let printed = if command.starts_with("skep doctor") { without_warnings(&printed) } else { printed };
        let lines: Vec<&str> = printed.lines().filter(|line| !line.is_empty()).collect();
        ensure!(is_like(page, &lines), "\n{printed}\nThe page says:\n{}", page.join("\n"));
        self.printed.push_str(&printed);
        Ok(())
    }

    fn copied<'a>(&'a self, word: &'a str) -> &'a str {
        if !word.contains('…') {
            return word;
        }
        let mut printed = self.printed.split_whitespace();
        printed.rfind(|printed| is_like_word(word, printed)).expect("an earlier command printed the word")
    }
}

/// The output of `skep doctor` on hosts that give no reason for a warning. One that runs tests may be short of space.
fn without_warnings(printed: &str) -> String {
    let mut is_warning = false;
    let lines = printed.lines().filter(|line| {
        is_warning = line.starts_with("warning") || (is_warning && line.starts_with(' '));
        !is_warning
    });
    let summary = |line: &str| match (line.split_once(": "), line.split_once(" failed, ")) {
        (Some((counts, _)), _) if line.ends_with("nothing failed") => format!("{counts}: all is well\n"),
        (_, Some((failed, _))) if line.ends_with("to look at") => format!("{failed} failed, 0 to look at\n"),
        _ => format!("{line}\n"),
    };
    lines.map(summary).collect()
}

/// The node and the command of a line with a prompt.
fn prompt(line: &str) -> Option<(&str, &str)> {
    let (node, command) = line.split_once("$ ")?;
    node.chars().all(|c| c.is_ascii_alphanumeric()).then_some((if node.is_empty() { "m1" } else { node }, command))
}

fn stop(lab: &mut Lab, node: &str) {
    let pid = lab.pid(node);
    host::terminate(pid);
    eventually("the daemon has ended", || {
        ensure!(!Path::new(&format!("/proc/{pid}")).exists(), "it still runs");
        Ok(())
    });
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
    let page: Vec<&str> = page.split_whitespace().collect();
    let line: Vec<&str> = line.split_whitespace().collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_differs_from_what_is_printed_only_where_it_says_so() {
        let page = ["NAME AGE", "…", "web-…  1/1  4s"];
        assert!(is_like(&page, &["NAME   AGE", "web-x1 1/1 12s"]));
        assert!(is_like(&page, &["NAME AGE", "a", "b", "web-x1 1/1 2m5s"]));
        assert!(!is_like(&page, &["NAME AGE", "web-x1 0/1 4s"]));
        assert!(!is_like(&page, &["NAME AGE", "web-x1 1/1 4s", "more"]));
    }

    #[test]
    fn a_prompt_names_its_node() {
        assert_eq!(prompt("w1$ echo $ x"), Some(("w1", "echo $ x")));
        assert_eq!(prompt("$ ls"), Some(("m1", "ls")));
        assert_eq!(prompt("it costs 5$ a day"), None);
    }
}
