use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;

use skep_proto::digest::Digest;
use skep_proto::model::sent_files::{Content, Entry, Sample, SentPart, Tracking};
use tempfile::TempDir;

use super::*;
use crate::images::SentLayers;

/// Paths with their texts. A text that begins with `->` is a link. Git ignores photos.
type Files<'a> = &'a [(&'a str, &'a str)];

fn listing(files: Files<'_>) -> Listing {
    let uid = rustix::process::getuid().as_raw();
    let gid = rustix::process::getgid().as_raw();
    let entry = |content, mode| Entry { content, mode, uid, gid, mtime: 1000, tracking: Tracking::Tracked };
    let mut listing = Listing::default();
    for (path, text) in files {
        for folder in Path::new(path).ancestors().skip(1) {
            listing.0.insert(folder.to_str().unwrap().into(), entry(Content::Directory, 0o750));
        }
        let file = Content::File { size: text.len() as u64, digest: Digest::of(text.as_bytes()) };
        let content = text.strip_prefix("->").map_or(file, |target| Content::Link(target.into()));
        let tracking = if path.starts_with("photo") { Tracking::Ignored } else { Tracking::Tracked };
        listing.0.insert(path.as_bytes().to_vec(), Entry { tracking, ..entry(content, 0o640) });
    }
    listing
}

struct Volume(TempDir);

impl Volume {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn with(files: Files<'_>) -> Self {
        let volume = Self::new();
        assert!(volume.send(files));
        volume
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(CONTENT).join(path).components().collect()
    }

    fn send(&self, files: Files<'_>) -> bool {
        self.send_as(files, |_| {})
    }

    fn send_as(&self, files: Files<'_>, change: impl FnOnce(&mut Delivery)) -> bool {
        let layer = tempfile::tempdir().unwrap();
        let listing = listing(files);
        fs::create_dir(layer.path().join("files")).unwrap();
        fs::write(layer.path().join("listing"), listing.encode()).unwrap();
        for (position, file) in listing.files().enumerate() {
            let (_, text) = files.iter().find(|(own, _)| own.as_bytes() == file.path).unwrap();
            fs::write(layer.path().join(format!("files/{position}")), text).unwrap();
        }
        let part = SentPart { listing: listing.id().to_string(), ..SentPart::default() };
        let mut delivery = Delivery { service: "web".into(), part, scope: Scope::new(CONTENT, []).unwrap() };
        change(&mut delivery);
        let is_written = deliver(self.0.path(), &delivery, &SentLayers::open(&[layer.path().into()]).unwrap()).unwrap();
        assert!(is_delivered(self.0.path(), &delivery).unwrap());
        is_written
    }

    fn ask(&self, ask: Ask) -> VolumeAnswer {
        let question = VolumeQuestion { volume: String::new(), location: CONTENT.into(), nested: Vec::new(), ask };
        answer(self.0.path(), &question).unwrap()
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.path(path), text).unwrap();
    }

    #[track_caller]
    fn has(&self, files: Files<'_>) {
        let mut found = BTreeMap::new();
        let mut open = vec![self.path("")];
        while let Some(path) = open.pop() {
            let name = path.strip_prefix(self.path("")).unwrap().to_str().unwrap().to_owned();
            match fs::read_link(&path) {
                Ok(target) => drop(found.insert(name, format!("->{}", target.display()))),
                Err(_) if path.is_dir() => open.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path())),
                Err(_) => drop(found.insert(name, fs::read_to_string(&path).unwrap())),
            }
        }
        assert_eq!(found, files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect());
    }
}

fn compare(files: Files<'_>) -> Ask {
    let changes = Changes { removed: Default::default(), entries: listing(files) };
    Ask::CompareChanges { base: None, changes, keeps_untracked: false }
}

#[test]
fn the_clients_changes_arrive_beside_what_containers_wrote() {
    let volume = Volume::with(&[("a", "1"), ("old/b", "1"), ("kept/c", "1"), ("kind", "1"), ("link", "->/nowhere")]);
    let facts = |path| fs::symlink_metadata(volume.path(path)).map(|it| (it.mode() & 0o7777, it.mtime())).unwrap();
    assert_eq!((facts("a"), facts("old").0, facts("link").1), ((0o640, 1000), 0o750, 1000));
    volume.write("kept/data", "theirs");
    fs::set_permissions(volume.path("a"), Permissions::from_mode(0o600)).unwrap();
    assert!(volume.send(&[("a", "2"), ("kind/d", "2"), ("link", "->a")]));
    volume.has(&[("a", "2"), ("kept/data", "theirs"), ("kind/d", "2"), ("link", "->a")]);
    assert_eq!((facts("a").0, volume.path("old").exists()), (0o600, false));
}

#[test]
fn a_folder_with_changed_files_gets_nothing_until_the_user_decides_and_then_once() {
    let volume = Volume::with(&[("a", "1"), ("b", "1"), ("c", "1")]);
    volume.write("a", "x");
    volume.write("c", "x");
    let second = [("a", "2"), ("b", "2"), ("c", "1")];
    let one = |path: &str| Sample { count: 1, paths: vec![path.into()] };
    let expected = VolumeAnswer { changes: 1, conflicts: one("a"), modified: one("c"), ..VolumeAnswer::default() };
    assert_eq!(volume.ask(compare(&second)), expected);
    assert!(!volume.send(&second) && volume.ask(Ask::Status).is_withheld);
    volume.has(&[("a", "x"), ("b", "1"), ("c", "x")]);

    let decide = |delivery: &mut Delivery| delivery.part.overwrite = Some(7);
    assert!(volume.send_as(&second, decide) && !volume.ask(Ask::Status).is_withheld);
    volume.has(&[("a", "2"), ("b", "2"), ("c", "x")]);
    volume.write("a", "y");
    assert!(volume.send(&[("a", "1"), ("b", "1"), ("c", "1")]), "a rollback");
    volume.has(&[("a", "y"), ("b", "1"), ("c", "x")]);
    assert!(volume.send_as(&second, decide), "and the way back");
    volume.has(&[("a", "y"), ("b", "2"), ("c", "x")]);
}

#[test]
fn data_gets_no_files() {
    let volume = Volume::with(&[("a", "1")]);
    volume.ask(Ask::SetData(true));
    assert!(!volume.send(&[("a", "2")]) && volume.ask(Ask::Status).is_data);
    volume.has(&[("a", "1")]);
}

#[test]
fn a_restart_does_not_undo_the_files_of_another_service_or_part() {
    let volume = Volume::with(&[("a", "1"), ("data/b", "1")]);
    let other = |delivery: &mut Delivery| {
        delivery.service = "worker".into();
        delivery.scope = Scope::new(CONTENT, ["data"]).unwrap();
    };
    assert!(volume.send_as(&[("a", "2")], other));
    assert!(volume.send(&[("a", "1"), ("data/b", "1")]));
    volume.has(&[("a", "2"), ("data/b", "1")]);
}

#[test]
fn a_mounted_file_replaces_dockers_folder_and_then_keeps_its_inode() {
    let volume = Volume::new();
    assert!(!ensure_exists(volume.0.path(), CONTENT, false).unwrap());
    assert!(volume.send(&[("", "first")]));
    let mounted = fs::File::open(volume.path("")).unwrap();
    assert!(volume.send(&[("", "2")]));
    assert_eq!(io::read_to_string(mounted).unwrap(), "2");
    volume.has(&[("", "2")]);
}

#[test]
fn nothing_is_written_or_removed_through_a_link() {
    let volume = Volume::with(&[("a", "1"), ("d/b", "1"), ("d/c", "1")]);
    let outside = Volume::with(&[("b", "1")]);
    fs::remove_dir_all(volume.path("d")).unwrap();
    fs::remove_file(volume.path("a")).unwrap();
    symlink(outside.path(""), volume.path("d")).unwrap();
    symlink(outside.path("b"), volume.path("a")).unwrap();
    assert!(volume.send_as(&[("a", "2"), ("d/c", "2"), ("d/e/f", "2")], |delivery| delivery.part.overwrite = Some(1)));
    ensure_exists(volume.0.path(), "content/d/g", false).unwrap();
    assert_eq!(outside.path("").read_dir().unwrap().count(), 1);
    outside.has(&[("b", "1")]);
    for location in ["", "sent", "content/../sent", "/content", "contents"] {
        assert!(Scope::new(location, []).is_err(), "{location}");
    }
}

#[test]
fn what_an_interrupted_delivery_wrote_is_not_taken_for_the_containers() {
    let volume = Volume::with(&[("a", "1"), ("b", "1"), ("c", "1")]);
    let disk = Disk::open(volume.0.path()).unwrap();
    let mut record = Record::lock(&disk).unwrap();
    let stage = record.new_stage().unwrap();
    fs::write(format!("{}/0", stage.path()), "whole").unwrap();
    let next = listing(&[("a", "2"), ("b", "whole"), ("c", "2")]);
    record.begin(&Scope::new(CONTENT, []).unwrap().place(&next)).unwrap();
    record.state.rewriting = Some(super::record::InPlaceWrite { location: "content/b".into(), staged: "0".into() });
    record.save_state().unwrap();
    volume.write("a", "2");
    volume.write("b", "who");
    drop(record);
    assert!(volume.send(&[("a", "3"), ("b", "3"), ("c", "3")]));
    volume.has(&[("a", "3"), ("b", "3"), ("c", "3")]);
}

#[test]
fn tasks_that_start_together_deliver_once() {
    let volume = Volume::new();
    let files = [("a", "1"), ("d/b", "1")];
    std::thread::scope(|scope| {
        for service in 0..4 {
            let volume = &volume;
            let files = &files;
            scope.spawn(move || assert!(volume.send_as(files, |delivery| delivery.service = service.to_string())));
        }
    });
    volume.has(&files);
}

#[test]
fn an_import_happens_once_and_only_into_an_empty_volume() {
    let files = [("a", "1"), ("db/b", "1"), ("link", "->a")];
    let node = Volume::with(&files);
    let volume = Volume::new();
    assert!(import(volume.0.path(), &node.path("missing")).is_err() && !is_imported(volume.0.path()).unwrap());
    import(volume.0.path(), &node.path("")).unwrap();
    volume.write("a", "2");
    import(volume.0.path(), &node.path("")).unwrap();
    volume.has(&[("a", "2"), ("db/b", "1"), ("link", "->a")]);
    assert_eq!(["", "a", "db"].map(|path| volume.path(path).metadata().unwrap().mode() & 0o777), [0o750, 0o640, 0o750]);
    node.has(&files);

    let file = Volume::new();
    let used = Volume::with(&[("other", "1")]);
    import(file.0.path(), &node.path("link")).unwrap();
    file.has(&[("", "1")]);
    assert_eq!(import(used.0.path(), &node.path("")).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
}

#[test]
fn untracked_files_are_removed_only_with_consent_and_a_rollback_does_not_repeat_that() {
    let clone = [("a", "1")];
    let laptop = [("a", "2"), ("b", "2"), ("photo", "p")];
    let volume = Volume::with(&laptop);
    let ask = |base: Files<'_>| {
        let changes = Changes::between(&listing(base), &listing(&clone));
        volume.ask(Ask::CompareChanges { base: Some(listing(base).id().to_string()), changes, keeps_untracked: false })
    };
    let lost = Sample { count: 1, paths: vec!["photo".into()] };
    assert_eq!(ask(&laptop), VolumeAnswer { changes: 3, lost: lost.clone(), ..VolumeAnswer::default() });
    assert!(ask(&laptop[..2]).lacks_base);
    let consent = |delivery: &mut Delivery| delivery.part.discard = Some(7);
    volume.send_as(&clone, consent);
    volume.has(&clone);

    volume.send(&laptop);
    volume.send_as(&clone, consent);
    volume.has(&[("a", "1"), ("photo", "p")]);
    let expected = VolumeAnswer { is_withheld: true, changes: 1, lost, ..VolumeAnswer::default() };
    assert_eq!(volume.ask(compare(&clone)), expected);
}

#[test]
fn kept_files_become_the_containers_and_hold_back_no_code() {
    let volume = Volume::with(&[("a", "1"), ("photo1", "p"), ("photo2", "p")]);
    volume.write("photo2", "cropped");
    assert!(volume.send_as(&[("a", "1")], |delivery| delivery.part.keeps_untracked = true));
    assert!(volume.send_as(&[("a", "2")], |delivery| delivery.part.discard = Some(1)));
    volume.has(&[("a", "2"), ("photo1", "p"), ("photo2", "cropped")]);
}

#[test]
fn withheld_files_leave_a_folder_outdated_unless_it_is_data_or_has_had_none() {
    let files = [("a", "2")];
    let part = SentPart { listing: listing(&files).id().to_string(), ..SentPart::default() };
    let delivery = Delivery { service: "web".into(), part, scope: Scope::new(CONTENT, []).unwrap() };
    let changed = Volume::with(&[("a", "1")]);
    let data = Volume::with(&[("a", "1")]);
    let imported = Volume::new();
    data.ask(Ask::SetData(true));
    fs::create_dir(imported.path("")).unwrap();
    for (volume, expected) in [(changed, true), (data, false), (imported, false)] {
        volume.write("a", "theirs");
        assert!(!volume.send(&files));
        assert_eq!(is_outdated(volume.0.path(), &delivery).unwrap(), expected);
    }
}

#[test]
fn a_folder_with_files_of_containers_blocks_a_file_of_its_name() {
    let volume = Volume::with(&[("a/b/c", "1")]);
    let blocked = || volume.ask(compare(&[("a", "2")])).blocked.paths;
    assert_eq!(blocked(), [""; 0]);
    volume.write("a/b/d", "theirs");
    assert_eq!(blocked(), ["a"]);
}

#[test]
fn a_damaged_record_is_reported() {
    for name in ["state", "files"] {
        let volume = Volume::with(&[("a", "1")]);
        fs::write(volume.0.path().join("sent").join(name), "?").unwrap();
        assert_eq!(volume.ask(compare(&[("a", "2")])).damaged.paths, [name]);
    }
}
