use std::path::{Path, PathBuf};

/// Each module with those that it must not name. Tests may: they run all planners.
const LAYERS: [(&str, &[&str]); 5] = [
    ("pods", &["placement", "volumes", "scheduler", "orchestrator"]),
    ("placement", &["volumes", "scheduler", "orchestrator"]),
    ("volumes", &["scheduler", "orchestrator"]),
    ("scheduler", &["orchestrator"]),
    ("orchestrator", &["scheduler", "volumes"]),
];

fn sources(path: PathBuf) -> Vec<PathBuf> {
    if path.is_dir() && !path.ends_with("tests") {
        return path.read_dir().unwrap().flat_map(|entry| sources(entry.unwrap().path())).collect();
    }
    (path.extension().is_some_and(|end| end == "rs") && !path.ends_with("tests.rs"))
        .then_some(path)
        .into_iter()
        .collect()
}

#[test]
fn planners_import_each_other_in_one_direction() {
    for (module, forbidden) in LAYERS {
        let files = sources(Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(module));
        assert!(!files.is_empty(), "{module}");
        for file in files {
            let text = std::fs::read_to_string(&file).unwrap();
            for path in text.split("crate::").skip(1) {
                // The first name, or all names in braces.
                let is_word = |c: char| c.is_alphanumeric() || c == '_';
                let end = if path.starts_with('{') { path.find(';') } else { path.find(|c| !is_word(c)) };
                let found = path[..end.unwrap()].split(|c| !is_word(c)).find(|name| forbidden.contains(name));
                assert_eq!(found, None, "{}", file.display());
            }
        }
    }
}
