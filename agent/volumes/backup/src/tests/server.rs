use std::io::{self, Read, Write};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::store::wire::{self, FORMAT, Hello, Request};

/// What a client has sent. The answers are dropped.
struct Sent<'a>(&'a [u8]);

impl Read for Sent<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Sent<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn upload(format: u32, repository: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::send(&mut bytes, &Hello { format, repository: repository.into(), extended: true }, &[]).unwrap();
    wire::send(&mut bytes, &Request::Put { name: Name::CONFIG, length: 4 }, b"abcd").unwrap();
    bytes
}

fn names(folder: &Path) -> Vec<String> {
    describe(folder).into_keys().skip(1).collect()
}

#[test]
fn a_client_reaches_only_a_repository_that_is_allowed() {
    let folder = TempDir::new().unwrap();
    let root = folder.path().join("root");
    let absolute = folder.path().join("a").display().to_string();
    let paths = ["other", "", "..", "../a", "a/../b", "a//b", "a/", "./other", "a\0", &absolute];
    for bytes in paths.map(|path| upload(FORMAT, path)).into_iter().chain([upload(FORMAT + 1, "a")]) {
        assert!(matches!(serve(&root, &|path| path != "other", &mut Sent(&bytes)), Err(Error::Refused { .. })));
    }
    assert_eq!(names(folder.path()), [""; 0]);
}

#[test]
fn an_upload_that_breaks_off_leaves_no_file() {
    let folder = TempDir::new().unwrap();
    let bytes = upload(FORMAT, "a");
    let result = serve(folder.path(), &|_| true, &mut Sent(&bytes[..bytes.len() - 1]));
    assert!(matches!(result, Err(Error::Connection { .. })));
    assert_eq!(names(folder.path()), ["\"a\""]);
}

#[test]
fn the_client_learns_why_the_server_failed() {
    let mut world = World::new().over_socket();
    fs::write(world.at("target"), "").unwrap();
    assert!(world.run(Job::Probe).unwrap_err().to_string().contains("Not a directory"));
    world.repository.path = "cluster".into();
    assert!(world.run(LIST).unwrap_err().to_string().ends_with("may not use repository \"cluster\""));
}

#[test]
fn the_locks_of_a_connection_end_with_it() {
    let folder = TempDir::new().unwrap();
    let mut bytes = upload(FORMAT, "a");
    wire::send(&mut bytes, &Request::Put { name: Name { kind: Kind::Lock, id: Id::of(b"x") }, length: 1 }, b"x")
        .unwrap();
    serve(folder.path(), &|_| true, &mut Sent(&bytes)).unwrap();
    assert_eq!(fs::read_dir(folder.path().join("a/locks")).unwrap().count(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn garbage_stays_within_the_repository(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
        range in any::<(u64, u64)>(),
        tail in prop::collection::vec(any::<u8>(), 0..40),
    ) {
        let folder = TempDir::new().unwrap();
let mut bytes = upload(FORMAT, "a");
        let get = Request::Get { name: Name::CONFIG, range: Some(range.0..range.1) };
        for request in [get, Request::List(Kind::Pack), Request::Remove(Name::CONFIG)] {
            wire::send(&mut bytes, &request, &[]).unwrap();
        }
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        bytes.extend(tail);
        _ = serve(folder.path(), &|path| path == "a", &mut Sent(&bytes));
        prop_assert!(names(folder.path()).iter().all(|name| ["\"a\"", "\"a/config\""].contains(&&**name)));
    }
}
