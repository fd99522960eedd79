use skep_proto::model::repository::{DamagedBackup, check_latest};

use super::*;

fn with_backup() -> (World, Backup) {
    let world = World::new();
    world.write("file", noise(1, 200_000));
    let backup = world.save(1);
    (world, backup)
}

#[test]
fn a_changed_byte_in_a_pack_or_a_snapshot_is_found() {
    let (world, backup) = with_backup();
    for path in [Kind::Pack, Kind::Snapshot].into_iter().flat_map(|kind| world.files(kind)) {
        let intact = fs::read(&path).unwrap();
        let mut damaged = intact.clone();
        damaged[40] ^= 1;
        for content in [&damaged[..], &intact[..20]] {
            fs::write(&path, content).unwrap();
            assert!(matches!(world.restore(&backup.id), Err(Error::Damaged { .. })), "{path:?}");
            assert!(matches!(world.verify(), Err(Error::Damaged { .. })), "{path:?}");
            assert!(!world.at("restored").exists());
        }
        fs::write(&path, intact).unwrap();
    }
    world.assert_restores(&backup);
}

#[test]
fn a_damaged_snapshot_blocks_no_other_backup_and_can_be_removed() {
    let (world, first) = with_backup();
    fs::write(world.files(Kind::Snapshot).remove(0), [0; 100]).unwrap();
    let second = world.save(2);
    let damaged = vec![DamagedBackup { id: first.id.clone(), before: Some(2) }];
    assert_eq!(check_latest(Some(&second), &damaged, "--from"), Ok(()));
    assert_eq!(world.run(LIST), Ok(Outcome::Listed(Catalog { backups: vec![second.clone()], damaged })));
    world.assert_restores(&second);
    assert!(world.verify().unwrap_err().to_string().contains(&first.id));
    assert_eq!(world.run(Job::Remove(removal(&first))), Ok(Outcome::Done));
    assert_eq!(world.verify(), Ok(Outcome::Done));
    assert!(matches!(world.run(Job::Remove(removal(&first))), Err(Error::NoBackup { .. })));
}

#[test]
fn a_pack_belongs_to_one_part() {
    let (world, backup) = with_backup();
    let progress = Progress::default();
    let read =
        |part| run_in(&world.session(), &Job::Verify { part, parts: 5 }, &progress).map(|_| progress.bytes()).unwrap();
    assert_eq!((0..5).map(read).sum::<u64>(), backup.added);
    assert!(matches!(world.run(Job::Verify { part: 0, parts: 0 }), Err(Error::Invalid { .. })));
}

#[test]
fn the_next_backup_stores_again_what_a_lost_pack_had() {
    let (world, _) = with_backup();
    world.files(Kind::Pack).iter().for_each(|path| fs::remove_file(path).unwrap());
    world.assert_restores(&world.save(2));
}

#[test]
fn only_the_same_password_and_path_open_a_repository() {
    let (mut world, _) = with_backup();
    for key in [password(2).key(PATH), password(1).key("volumes/other")] {
        world.repository.key = key;
        for job in [Job::Probe, LIST, Job::Save(world.request(2))] {
            assert_eq!(world.run(job), Err(Error::WrongKey { repository: format!("\"{PATH}\"") }));
        }
    }
}

#[test]
fn the_key_file_opens_with_the_password() {
    let (world, _) = with_backup();
    restic::run(&world.session(), &["snapshots".as_ref()]);
}

#[test]
fn a_restore_leaves_an_existing_folder_alone() {
    let (world, backup) = with_backup();
    fs::create_dir(world.at("restored")).unwrap();
    assert!(matches!(world.restore(&backup.id), Err(Error::Disk { .. })));
    assert!(matches!(world.restore("latest"), Err(Error::NoBackup { .. })));
    assert!(world.at("restored").exists());
}

#[test]
fn an_older_backup_does_not_pass_for_a_damaged_newest_one() {
    let (world, first) = with_backup();
    let second = world.save(2);
    fs::write(world.at("target").join(PATH).join("snapshots").join(&second.id), [0; 100]).unwrap();
    let Ok(Outcome::Listed(Catalog { backups, damaged })) = world.run(LIST) else { panic!() };
    let old = &first.id[..8];
    let new = &second.id[..8];
    let refusal = format!(
        "backup {new} is damaged, and may be newer than backup {old}: to restore that one, name it with --from {old}"
    );
    assert_eq!(check_latest(backups.last(), &damaged, "--from").unwrap_err().to_string(), refusal);
    assert!(check_latest(None, &damaged, "--from").is_err());
}

#[test]
fn damage_that_any_job_has_found_is_mended_by_the_next_backup() {
    // The larger pack has the content, and the smaller one the trees, which a backup reads itself.
    for (finder, pack) in [(Purpose::Verify, 0), (Purpose::Restore, 0), (Purpose::Save, 1)] {
        let (world, first) = with_backup();
        let path = world.files(Kind::Pack).remove(pack);
        let mut content = fs::read(&path).unwrap();
        content[40] ^= 1;
        fs::write(&path, content).unwrap();
        assert!(finder != Purpose::Verify || world.verify().is_err() && world.verify().is_err());
        assert!(finder != Purpose::Restore || world.restore(&first.id).is_err());
        world.assert_restores(&world.save(2));
        // The first backup's tree differs if the file has settled since.
        world.run(Job::Remove(removal(&first))).unwrap();
        prune_after(2, &mut world.session()).unwrap();
        assert!(!path.exists(), "{finder:?}");
        world.assert_valid();
    }
}

/// Two backups, and the first one's index file after `harm`.
fn with_harmed_index(harm: impl Fn(&Path)) -> (World, Backup, Description) {
    let (world, first) = with_backup();
    let content = describe(&world.at("source"));
    let index = world.files(Kind::Index).remove(0);
    world.write("file", noise(2, 50_000));
    world.save(2);
    harm(&index);
    (world, first, content)
}

#[track_caller]
fn assert_has(world: &World, backup: &Backup, content: &Description) {
    _ = fs::remove_dir_all(world.at("restored"));
    assert_eq!(world.restore(&backup.id), Ok(Outcome::Restored(backup.clone())));
    assert_eq!(&describe(&world.at("restored")), content);
}

#[test]
fn a_damaged_index_file_is_found_and_blocks_no_restore() {
    let flip = |content: &mut Vec<u8>| content[40] ^= 1;
    for change in [flip, |content: &mut Vec<u8>| content.truncate(20), Vec::clear] {
        let (world, first, content) = with_harmed_index(|path| {
            let mut bytes = fs::read(path).unwrap();
            change(&mut bytes);
            fs::write(path, bytes).unwrap();
        });
        assert_has(&world, &first, &content);
        assert!(world.verify().unwrap_err().to_string().contains("file index/"));
    }
}

#[test]
fn the_next_backup_rebuilds_a_damaged_index() {
    let (world, first, content) = with_harmed_index(|path| fs::write(path, [0; 100]).unwrap());
    world.assert_restores(&world.save(3));
    world.assert_valid();
    assert_has(&world, &first, &content);
}

#[test]
fn a_prune_keeps_the_packs_of_a_lost_index_file() {
    let (world, first, content) = with_harmed_index(|path| fs::remove_file(path).unwrap());
    assert_has(&world, &first, &content);
    for days in [2, 4] {
        prune_after(days, &mut world.session()).unwrap();
    }
    world.assert_valid();
    assert_has(&world, &first, &content);
}

#[test]
fn a_prune_changes_nothing_if_neither_the_index_nor_a_header_names_a_blob() {
    let (world, _, _) = with_harmed_index(|path| fs::write(path, [0; 100]).unwrap());
    let pack = world.files(Kind::Pack).remove(0);
    let mut content = fs::read(&pack).unwrap();
    let in_header = content.len() - 30;
    content[in_header] ^= 1;
    fs::write(&pack, content).unwrap();
    let files = || [Kind::Pack, Kind::Index].map(|kind| world.files(kind).len());
    let before = files();
    assert!(prune_after(2, &mut world.session()).unwrap_err().is_damaged());
    assert_eq!(files(), before);
}
