//! All Markdown files of the repository: their links resolve, and their prose can be read in a diff.

use std::path::{Path, PathBuf};

const MAX_LINE_CHARACTERS: usize = 120;

#[test]
fn relative_links_and_their_anchors_resolve() {
    let mut broken = Vec::new();
    for (file, text) in pages() {
        for link in links(&text).into_iter().filter(|link| !link.contains("://") && !link.starts_with("mailto:")) {
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if path.is_empty() { file.clone() } else { file.with_file_name(path) };
            let has_anchor = || std::fs::read_to_string(&target).is_ok_and(|text| anchors(&text).any(|a| a == anchor));
            if !target.exists() || !(anchor.is_empty() || has_anchor()) {
                broken.push(format!("{}: {link}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// Rows of tables and lines of code are exempt, because they cannot be wrapped.
#[test]
fn no_line_of_prose_exceeds_120_characters() {
    let mut long = Vec::new();
    for (file, text) in pages() {
        for (number, line) in unfenced(&text) {
            if line.chars().count() > MAX_LINE_CHARACTERS && !line.trim_start().starts_with('|') {
                long.push(format!("{}:{number}", file.display()));
            }
        }
    }
    assert!(long.is_empty(), "lines of more than {MAX_LINE_CHARACTERS} characters:\n{}", long.join("\n"));
}

#[test]
fn links_and_headings_in_code_do_not_count() {
    let text = "# `skep lab`: A non-stop lab\n[a](b.md#c) `[d](e)`\n```sh\n# comment [f](g)\n```\n![h\ni](j.png)\n";
    assert_eq!(links(text), ["b.md#c", "j.png"]);
    assert_eq!(anchors(text).collect::<Vec<_>>(), ["skep-lab-a-non-stop-lab"]);
}

/// Every Markdown file with its text, but those in build output and hidden folders.
fn pages() -> Vec<(PathBuf, String)> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in the workspace");
    let mut folders = vec![top.to_owned()];
    let mut pages = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("the repository can be read") {
            let entry = entry.expect("the repository can be read");
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                if name != "target" && !name.starts_with('.') {
                    folders.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == "md") {
                let text = std::fs::read_to_string(&path).expect("a page is text");
                pages.push((path, text));
            }
        }
    }
    assert!(
        pages.iter().any(|(path, _)| path.ends_with("docs/start/install.md")),
        "the manual is not in {}",
        top.display()
    );
    pages
}

/// The lines outside of fenced code, with their numbers.
fn unfenced(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The targets of links and pictures.
fn links(text: &str) -> Vec<String> {
    let lines: Vec<&str> = unfenced(text).map(|(_, line)| line).collect();
    let text = lines.join("\n");
    // By paragraph, so that a stray backtick cannot hide the links of a whole page.
    let prose: String = text.split("\n\n").flat_map(|paragraph| paragraph.split('`').step_by(2)).collect();
    prose.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0.to_owned())).collect()
}

/// The anchors of the headings, as GitHub forms them.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    unfenced(text).filter(|(_, line)| line.starts_with('#')).map(|(_, line)| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
    })
}
