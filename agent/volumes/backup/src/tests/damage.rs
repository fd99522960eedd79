use super::*;

fn saved() -> (World, Backup) {
    let world = World::new();
    world.write("file", noise(1, 200_000));
    let backup = world.save(1);
    (world, backup)
}

#[test]
fn a_changed_byte_in_any_file_is_found() {
    let (world, backup) = saved();
    for path in [Kind::Pack, Kind::Index, Kind::Snapshot].into_iter().flat_map(|kind| world.files(kind)) {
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
    let (world, first) = saved();
    fs::write(world.files(Kind::Snapshot).remove(0), [0; 100]).unwrap();
    let second = world.save(2);
    assert_eq!(world.run(Job::List), Ok(Outcome::Listed(vec![second.clone()])));
    world.assert_restores(&second);
    assert!(world.verify().unwrap_err().to_string().contains(&first.id));
    assert_eq!(world.run(Job::Remove(first.id.clone())), Ok(Outcome::Done));
    assert_eq!(world.verify(), Ok(Outcome::Done));
    assert!(matches!(world.run(Job::Remove(first.id)), Err(Error::NoBackup { .. })));
}

#[test]
fn a_pack_belongs_to_one_part() {
    let (world, _) = saved();
    let path = world.files(Kind::Pack).remove(0);
    fs::write(&path, vec![0; fs::read(&path).unwrap().len()]).unwrap();
    assert_eq!((0..5).filter(|&part| world.run(Job::Verify { part, parts: 5 }).is_err()).count(), 1);
    assert!(matches!(world.run(Job::Verify { part: 0, parts: 0 }), Err(Error::Invalid { .. })));
}

#[test]
fn the_next_backup_stores_again_what_a_lost_pack_had() {
    let (world, _) = saved();
    world.files(Kind::Pack).iter().for_each(|path| fs::remove_file(path).unwrap());
    world.assert_restores(&world.save(2));
}

#[test]
fn only_the_same_password_and_path_open_a_repository() {
    let (mut world, _) = saved();
    for key in [password(2).key(PATH), password(1).key("volumes/other")] {
        world.repository.key = key;
        for job in [Job::Probe, Job::List, Job::Save(world.request(2))] {
            assert_eq!(world.run(job), Err(Error::WrongKey { repository: format!("\"{PATH}\"") }));
        }
    }
}

#[test]
fn the_key_file_opens_with_the_password() {
    let (world, _) = saved();
    let password = rustic_core::Credentials::password(password(1).as_str());
    rustic::with(&world.session(), |repository, _| repository.open(&password).map(drop)).unwrap();
}

#[test]
fn a_restore_leaves_an_existing_folder_alone() {
    let (world, backup) = saved();
    fs::create_dir(world.at("restored")).unwrap();
    assert!(matches!(world.restore(&backup.id), Err(Error::Disk { .. })));
    assert!(matches!(world.restore("latest"), Err(Error::NoBackup { .. })));
    assert!(world.at("restored").exists());
}
