use std::io;
use std::path::Path;

use proptest::prelude::*;
use skep_core::apply::{Base64, FileContent};
use skep_core::stacks::Draft;
use skep_manifest::reader::VariableFile;
use skep_manifest::{Disk, Input, Options};
use skep_proto::model::stack::wanted::{FileWanted, Wanted};

use super::*;

/// The identity of the example in age's specification.
fn example() -> age::Key {
    [0x42; 32]
}

#[test]
fn the_recipient_is_that_of_the_specification() {
    assert_eq!(
        age::recipient(&age::public_key(&example())),
        "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj"
    );
}

/// Written by age 1.1.1 for that recipient.
#[test]
fn a_file_of_age_is_opened_however_it_was_saved() {
    let file = include_str!("testdata/by-age.txt");
    for saved in [file.to_owned(), format!("\u{feff}{}", file.replace('\n', "\r\n")), file.replace('\n', "\n    ")] {
        assert!(is_encrypted(saved.as_bytes()));
        assert_eq!(Encrypted::parse(saved.as_bytes()).unwrap().decrypt(&example()).unwrap(), b"hunter2\n");
    }
}

#[test]
fn neither_utf16_nor_comments_hide_a_file() {
    let file = include_str!("testdata/by-age.txt");
    let wide: Vec<_> = format!("\u{feff}{file}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [wide, format!("# the database\n\n{file}# end\n").into_bytes()] {
        assert!(is_encrypted(&saved));
        assert_eq!(Encrypted::parse(&saved).unwrap().decrypt(&example()).unwrap(), b"hunter2\n");
    }
}

#[test]
fn a_file_in_another_encoding_is_refused_and_not_taken_for_the_secret() {
    let file = include_str!("testdata/by-age.txt");
    let unmarked: Vec<u8> = file.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin = [b"# Caf\xe9\n".as_slice(), file.as_bytes()].concat();
    for saved in [unmarked, latin] {
        assert!(is_encrypted(&saved));
        assert!(Encrypted::parse(&saved).is_err_and(|why| why.to_string().ends_with("save the file as UTF-8")));
    }
    assert!(!is_encrypted(b"\xff\0\x01 a binary key"));
}

/// A commit with one file beside its Compose file.
struct Commit(Vault, &'static str, String);

impl Disk for Commit {
    fn read(&self, path: &Path, _: usize) -> io::Result<Vec<u8>> {
        if path.ends_with(self.1) { Ok(self.2.clone().into()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn read_variables(&self, path: &Path) -> io::Result<VariableFile> {
        self.0.read(self, path, Path::new("/shop"))
    }
}

#[test]
fn variables_come_from_encrypted_files_and_from_the_stack_and_no_error_quotes_them() {
    let mut cluster = crate::testing::Cluster::new();
    cluster.execute(skep_core::stacks::Step::Put(Draft::create("", KEY, &key("this"))).into()).unwrap();
    let state = cluster.state();
    let sealed =
        |stack, text: &str| Recipient::new(stack, &identity(&key("this"), stack)).encrypt(text.as_bytes()).unwrap();
    let read = |keys: &str, (name, content), stored: Option<&str>| {
        let mut vault = Vault::of(&state, "shop").unwrap();
        vault.variables.extend(stored.map(|value| ("A".to_owned(), value.to_owned())));
        let text = format!("services: {{web: {{image: x, {keys}}}}}");
        let options = Options { directory: "/shop".into(), stored: vault.variables.clone(), ..Options::default() };
        let input = Input { name: "compose.yml".into(), text, directory: "/shop".into() };
        match skep_manifest::read(&[input], &options, &Commit(vault, name, content)) {
            Ok(stack) => stack.parts.services[0].spec.task.containers[0].env.join(" "),
            Err(problems) => problems.to_string(),
        }
    };
    for (keys, name) in [
        ("environment: [A]", ".env"),
        ("environment: [A]", ".env.age"),
        ("env_file: app.env", "app.env.age"),
        ("env_file: app.age", "app.age"),
    ] {
        assert_eq!(read(keys, (name, sealed("shop", "A=1")), None), "A=1");
        assert!(read(keys, (name, sealed("blog", "A=1")), None).contains("for another key"));
        let said = read(keys, (name, sealed("shop", "A=1\nB='x'planted")), None);
        assert!(said.contains(":2:1: this line") && !said.contains("planted"), "{said}");
    }
    assert_eq!(read("env_file: .env", ("none", String::new()), Some("$2")), "A=$2");
    assert_eq!(read("env_file: .env", (".env", "A=1\nB=1".into()), Some("2")), "A=2 B=1");
    assert!(read("env_file: app.env", ("none", String::new()), Some("2")).contains("cannot be read"));
}

#[test]
fn content_of_any_length_survives() {
    for length in [0, 1, 65_535, 65_536, 65_537, 131_072] {
        let plain = vec![7; length];
        let file = Recipient::new("shop", &example()).encrypt(&plain).unwrap();
        assert_eq!(Encrypted::parse(file.as_bytes()).unwrap().decrypt(&example()), Ok(plain));
    }
}

/// The content after an apply of `stack`, or the first message.
fn opened(stack: &str, kind: FileKind, content: &str) -> String {
    let mut cluster = crate::testing::Cluster::new();
    cluster.execute(skep_core::stacks::Step::Put(Draft::create("", KEY, &key("this"))).into()).unwrap();
    let state = cluster.state();
    let file = FileWanted { kind, key: "db".into(), name: format!("{stack}_db"), is_named: false, has_content: true };
    let content = FileContent { labels: [].into(), template_driver: None, data: Base64(content.into()) };
    let wanted = Wanted { name: stack.into(), files: vec![file], ..Wanted::default() };
    let mut request = Request { wanted, contents: vec![Some(content)], ..Request::default() };
    let mut messages = open(&mut request, &state).into_iter().map(|refusal| refusal.message);
    messages.next().unwrap_or_else(|| String::from_utf8(request.contents.remove(0).unwrap().data.0).unwrap())
}

fn key(cluster: &str) -> SealingKey {
    SealingKey { key: Confidential(cluster.into()) }
}

#[test]
fn only_its_cluster_opens_a_secret_and_only_for_its_stack() {
    let of = |cluster| Recipient::new("shop", &identity(&key(cluster), "shop")).encrypt(b"hunter2").unwrap();
    assert_eq!(opened("shop", FileKind::Secret, &of("this")), "hunter2");
    assert_eq!(opened("shop", FileKind::Secret, "plain"), "plain");
    for (stack, kind, file, reason) in [
        ("blog", FileKind::Secret, of("this"), "it is for the stack shop"),
        ("shop", FileKind::Secret, of("other"), "it is for another cluster"),
        ("shop", FileKind::Secret, format!("Note\n{}", of("this")), "remove the text around"),
        ("shop", FileKind::Config, of("this"), "declare it as a secret"),
        ("shop", FileKind::Secret, of("this").replacen('\n', "\nA", 2), "it is damaged"),
        ("shop", FileKind::Secret, include_str!("testdata/by-age.txt").into(), "would stay encrypted"),
    ] {
        let message = opened(stack, kind, &file);
        assert!(message.contains(reason), "{message}");
    }
}

proptest! {
    #[test]
    fn a_changed_or_cut_file_is_never_opened(at in 0..230_usize, byte: u8, is_cut: bool) {
        use base64::Engine;
        let armored = Recipient::new("shop", &example()).encrypt(b"a password of some length").unwrap();
        let text: String = armored.lines().filter(|line| !line.starts_with('-')).collect();
        let mut file = base64::prelude::BASE64_STANDARD.decode(text).unwrap();
        prop_assume!(file[at] != byte);
        if is_cut { file.truncate(at) } else { file[at] = byte }
        prop_assert!(Encrypted::parse(&file).and_then(|file| file.decrypt(&example())).is_err());
    }
}
