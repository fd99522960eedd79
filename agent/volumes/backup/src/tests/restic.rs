//! Opens a repository with the stock restic, which shares no code with ours.

use std::ffi::OsStr;
use std::process::Command;

use skep_test_support::missing::optional;

use super::*;

/// Checks the structure, and reads all data.
pub fn check(session: &Session) {
    run(session, &["check", "--read-data"].map(OsStr::new));
}

/// Runs a command on a copy of the repository, which it opens with the password alone. False if there is no restic.
pub fn run(session: &Session, arguments: &[&OsStr]) -> bool {
    let Some(restic) = optional("RESTIC") else { return false };
    let copy = TempDir::new().unwrap();
    let listed = |kind| session.store.list(kind).unwrap().into_iter().map(move |file| Name { kind, id: file.id });
    for name in [Kind::Key, Kind::Snapshot, Kind::Index, Kind::Pack].into_iter().flat_map(listed).chain([Name::CONFIG])
    {
        let path = copy.path().join(name.to_string());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, session.store.get(name, None).unwrap().unwrap()).unwrap();
    }
    let mut command = Command::new(restic);
    command.env_clear().env("RESTIC_PASSWORD", password(1).as_str()).env("RESTIC_REPOSITORY", copy.path());
    let output = command.args(["--no-cache", "--no-lock"]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    true
}
