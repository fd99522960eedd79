use std::process::Command;

use skep_manifest::Stack;

use super::*;

const SERVICE: &str = "services:\n  web:\n    image: nginx\n";

/// A directory named `demo` with files.
fn directory(files: &[(&str, &[u8])]) -> (tempfile::TempDir, PathBuf) {
    let outer = tempfile::tempdir().unwrap();
    let dir = outer.path().join("demo");
    std::fs::create_dir(&dir).unwrap();
    for (name, content) in files {
        std::fs::write(dir.join(name), content).unwrap();
    }
    (outer, dir)
}

fn given(files: &[&Path]) -> InputFlags {
    let file = files.iter().map(|f| f.to_path_buf()).collect();
    InputFlags { file, ..InputFlags::default() }
}

/// Parses the files without a cluster.
fn read(given: &InputFlags) -> anyhow::Result<Stack> {
    given.gather()?.open().read(&[]).map_err(|problems| reading_error(&problems))
}

/// The number of services in a file, or its error.
fn outcome(file: &Path) -> String {
    let result = read(&given(&[file]));
    result.map_or_else(|error| format!("{error:#}"), |stack| format!("{} services", stack.parts.services.len()))
}

fn outcome_of(content: &[u8]) -> String {
    let (_outer, dir) = directory(&[("a.yml", content)]);
    outcome(&dir.join("a.yml"))
}

#[test]
fn directories_and_patterns_expand_in_an_order_in_which_overrides_come_last() {
    let (_outer, dir) = directory(&["b.yml", "a.json", ".hidden.yml", "note.txt"].map(|name| (name, &b""[..])));
    let names = |given: &Path| -> Vec<String> {
        let found = expand(given).unwrap();
        found.iter().map(|p| p.file_name().unwrap().to_string_lossy().into_owned()).collect()
    };
    assert_eq!(names(&dir), ["a.json", "b.yml"]);
    // Beside a Compose file with a default name, the others are variants of it.
    for name in ["docker-compose.yml", "compose.override.yaml", "compose.yaml"] {
        std::fs::write(dir.join(name), "").unwrap();
    }
    assert_eq!(names(&dir), ["compose.yaml", "compose.override.yaml"]);
    assert_eq!(names(&dir.join("*.y?ml")), ["compose.yaml", "compose.override.yaml"]);
    assert!(expand(&dir.join("*.none")).is_err());
}

#[test]
fn patterns_match_whole_names() {
    for (pattern, name, expected) in [
        ("*", "", true),
        ("a*b*c", "aXbYbc", true),
        ("a?c", "abc", true),
        ("a*", "b", false),
        ("*.yml", "a.yml.x", false),
    ] {
        assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
    }
}

#[test]
fn line_ends_and_byte_order_marks_make_no_difference() {
    let dos = SERVICE.replace('\n', "\r\n");
    let marked = format!("\u{feff}{SERVICE}");
    for text in [SERVICE, &dos, &marked, &format!("\u{feff}{dos}"), SERVICE.trim_end()] {
        assert_eq!(outcome_of(text.as_bytes()), "1 services", "{text:?}");
    }
}

#[test]
fn other_encodings_are_read_or_named_in_the_error() {
    let wide: Vec<u8> = [0xfeff].into_iter().chain(SERVICE.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let swapped: Vec<u8> = wide.chunks(2).flat_map(|pair| [pair[1], pair[0]]).collect();
    for text in [wide, swapped] {
        assert_eq!(outcome_of(&text), "1 services", "PowerShell writes such files");
    }
    assert!(outcome_of(b"services:\n  w\xf6b: {}\n").ends_with("line 2 is not text in UTF-8: save the file as UTF-8"));
    let tabs = outcome_of(b"services:\n\tweb:\n\t\timage: nginx\n");
    assert!(tabs.contains("a.yml:2:") && tabs.contains("spaces"), "{tabs}");
    let zeros = outcome_of(&[0; 100]);
    assert!(zeros.contains("a.yml: line 1 has a NUL character"), "{zeros}");
    assert!(outcome_of(b"").contains("there is nothing in the file"));
}

#[test]
fn endless_and_too_large_files_are_refused() {
    for endless in ["/dev/zero", "/dev/urandom"] {
        let error = outcome(Path::new(endless));
        assert!(error.contains("the file has more than 8388608 bytes: split it"), "{endless}: {error}");
    }
    assert!(outcome(Path::new("/dev/null")).contains("there is nothing in the file"));
    let (_outer, dir) = directory(&[]);
    let large = dir.join("large.yml");
    std::fs::File::create(&large).unwrap().set_len(100 << 20).unwrap();
    assert!(outcome(&large).contains("more than 8388608 bytes"), "{}", outcome(&large));
    // Where the limit cuts a character in two, the error is the size, not the encoding.
    std::fs::write(&large, "ß".repeat(5 << 20)).unwrap();
    assert!(outcome(&large).contains("more than 8388608 bytes"), "{}", outcome(&large));
    // Files that are small enough one by one, but not together.
    for number in 0..9 {
        std::fs::write(dir.join(format!("{number}.yml")), format!("# {}\n", "x".repeat(8 << 20)).split_off(100))
            .unwrap();
    }
    std::fs::remove_file(&large).unwrap();
    assert!(outcome(&dir).contains("bytes in total: apply them in parts"), "{}", outcome(&dir));
}

#[test]
fn exponential_expansions_are_refused_in_bounded_time() {
    let aliases: String = (1..30).map(|n| format!("x-{n}: &a{n} [*a{}, *a{}]\n", n - 1, n - 1)).collect();
    assert!(
        outcome_of(format!("x-0: &a0 [lol]\n{aliases}").as_bytes()).contains("values once its aliases are followed")
    );
    let deep = outcome_of(format!("x-deep: {}", "[".repeat(1 << 20)).as_bytes());
    assert!(deep.contains("levels deep"), "{}", &deep[..deep.len().min(500)]);
    assert!(outcome_of("? ".repeat(1 << 20).as_bytes()).contains("problem"));
    let wide = format!("x-wide: [{}]", "a,".repeat(1 << 20));
    assert!(outcome_of(wide.as_bytes()).contains("values once"), "{}", outcome_of(wide.as_bytes()));
    // Variables that refer to variables in `.env`; and one long variable that is used very often.
    let doubling: String = (1..40).map(|n| format!("V{n}=${{V{}}}${{V{}}}\n", n - 1, n - 1)).collect();
    let env = format!("V0=lol\n{doubling}");
    let (_outer, dir) =
        directory(&[(".env", env.as_bytes()), ("a.yml", b"x-a: $V39\nservices: {web: {image: nginx}}\n")]);
    let error = outcome(&dir.join("a.yml"));
    assert!(error.contains("variables and files add more"), "{error}");
    let often = format!("x-a: [{}]\nservices: {{web: {{image: nginx}}}}\n", "\"$LONG\",".repeat(100_000));
    let long = format!("LONG={}\n", "x".repeat(900_000));
    let (_outer, dir) = directory(&[(".env", long.as_bytes()), ("a.yml", often.as_bytes())]);
    let error = outcome(&dir.join("a.yml"));
    assert!(error.contains("variables and files add more"), "{}", &error[..error.len().min(500)]);
}

#[test]
fn circular_includes_are_refused() {
    let (_outer, dir) = directory(&[
        ("a.yml", b"include: [b.yml]\nservices: {web: {image: nginx}}\n"),
        ("b.yml", b"include: [a.yml]\n"),
        ("c.yml", b"services: {web: {extends: {file: d.yml, service: web}}}\n"),
        ("d.yml", b"services: {web: {extends: {file: c.yml, service: web}}}\n"),
    ]);
    for name in ["a.yml", "c.yml"] {
        let error = outcome(&dir.join(name));
        assert!(error.contains("problem") && error.contains(".yml:1:"), "{name}: {error}");
    }
}

#[test]
fn a_thousand_files_are_read_and_more_are_refused() {
    let (_outer, dir) = directory(&[]);
    for number in 0..1000 {
        std::fs::write(dir.join(format!("{number}.yml")), format!("services: {{s{number}: {{image: nginx}}}}\n"))
            .unwrap();
    }
    assert_eq!(outcome(&dir), "1000 services");
    std::fs::write(dir.join("more.yml"), SERVICE).unwrap();
    assert!(outcome(&dir).contains("more than 1000 manifests"), "{}", outcome(&dir));
    let twice = read(&given(&[&dir.join("1*.yml"), &dir.join("*.yml")])).map(|_| ()).unwrap_err().to_string();
    assert!(twice.contains("more than 1000"), "{twice}");
}

#[test]
fn named_pipes_are_refused_and_pipes_of_a_shell_are_read() {
    let (_outer, dir) = directory(&[]);
    let pipe = dir.join("pipe.yml");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    assert!(outcome(&pipe).contains("skep apply -f - <"), "{}", outcome(&pipe));
    // In a directory, only regular files are manifests.
    assert!(outcome(&dir).contains("has no manifest"), "{}", outcome(&dir));
    for text in ["configs: {c: {file: ./pipe.yml}}\n", "include: [pipe.yml]\n"] {
        let uses = "services: {web: {image: nginx, configs: [{source: c}]}}\n";
        std::fs::write(dir.join("a.yml"), format!("{text}{}", if text.starts_with('c') { uses } else { "" })).unwrap();
        assert!(outcome(&dir.join("a.yml")).contains("it is a pipe"), "{}", outcome(&dir.join("a.yml")));
    }
    let (reader, mut writer) = std::io::pipe().unwrap();
    std::io::Write::write_all(&mut writer, SERVICE.as_bytes()).unwrap();
    drop(writer);
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&reader);
    assert_eq!(outcome(Path::new(&format!("/dev/fd/{descriptor}"))), "1 services");
}

#[test]
fn errors_name_the_file_that_cannot_be_read() {
    let (_outer, dir) = directory(&[]);
    let missing = outcome(&dir.join("none.yml"));
    assert!(missing.contains("none.yml") && missing.contains("No such file"), "{missing}");
    std::os::unix::fs::symlink("loop.yml", dir.join("loop.yml")).unwrap();
    let ring = outcome(&dir.join("loop.yml"));
    assert!(ring.contains("loop.yml") && ring.contains("symbolic links"), "{ring}");
    let below = outcome(Path::new("/dev/null/x.yml"));
    assert!(below.contains("Not a directory"), "{below}");
    assert!(outcome(&dir).contains("has no manifest"), "{}", outcome(&dir));
}

#[test]
fn the_variables_of_compose_choose_the_files() {
    let (_outer, dir) = directory(&[
        ("compose.yml", b""),
        ("compose.override.yml", b""),
        ("prod.yml", b""),
        (".env", b"COMPOSE_FILE=compose.yml:prod.yml"),
        ("other.env", b"COMPOSE_PATH_SEPARATOR=,\nCOMPOSE_FILE=prod.yml,compose.yml"),
    ]);
    let chosen =
        |name: &str, value: &str| InputFlags::default().files_of_project(&dir, &[(name.into(), value.into())].into());
    for (name, value, expected) in [
        ("HOME", "/", "compose.yml prod.yml"),
        ("COMPOSE_FILE", "prod.yml", "prod.yml"),
        ("COMPOSE_ENV_FILES", "other.env", "prod.yml compose.yml"),
        ("COMPOSE_DISABLE_ENV_FILE", "1", "compose.yml compose.override.yml"),
    ] {
        assert_eq!(chosen(name, value).unwrap(), expected.split(' ').map(|file| dir.join(file)).collect::<Vec<_>>());
    }
    assert_eq!(
        chosen("COMPOSE_FILE", "gone.yml").unwrap_err().to_string(),
        "COMPOSE_FILE names \"gone.yml\", which is not a file"
    );
}

#[test]
fn a_named_directory_has_the_files_of_its_env() {
    let (_outer, dir) = directory(&[("compose.yml", b""), ("prod.yml", b""), (".env", b"COMPOSE_FILE=prod.yml")]);
    assert_eq!(given(&[&dir]).all().unwrap(), [dir.join("prod.yml")]);
}
