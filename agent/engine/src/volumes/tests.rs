use futures_util::FutureExt;

use super::*;

async fn open(root: &Path) -> Volumes {
    Volumes::open(root.into(), Arc::new(|| Timestamp(1_000))).await.unwrap()
}

fn named(name: &str) -> NewVolume {
    NewVolume { name: name.into(), labels: [("k".into(), "v".into())].into(), ..NewVolume::default() }
}

#[tokio::test]
async fn a_volume_is_created_once_and_survives_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let all = open(root.path()).await;
    let made = all.create(named("data")).await.unwrap();
    let expected = Volume {
        name: "data".into(),
        driver: "local".into(),
        mountpoint: root.path().join("data/_data"),
        labels: [("k".into(), "v".into())].into(),
        options: BTreeMap::new(),
        created_at: Timestamp(1_000),
        is_global: false,
    };
    assert_eq!(made, expected);
    fs::write(made.mountpoint.join("file"), "kept").unwrap();
    let again = NewVolume { name: "data".into(), ..NewVolume::default() };
    assert_eq!(all.create(again).await.unwrap(), expected);
    drop(all);
    let all = open(root.path()).await;
    assert_eq!(all.list(), [expected]);
    assert_eq!(fs::read_to_string(all.mount("data").await.unwrap().join("file")).unwrap(), "kept");
}

#[tokio::test]
async fn a_new_volume_is_a_change_and_a_known_one_is_not() {
    let root = tempfile::tempdir().unwrap();
    let all = open(root.path()).await;
    for is_new in [true, false] {
        all.create(named("data")).await.unwrap();
        assert_eq!(all.changed().now_or_never().is_some(), is_new);
    }
}

#[tokio::test]
async fn a_volume_without_a_name_gets_one_and_the_label_anonymous() {
    let root = tempfile::tempdir().unwrap();
    let volume = open(root.path()).await.create(NewVolume::default()).await.unwrap();
    assert_eq!(volume.name.len(), 64);
    assert_eq!(volume.labels, [(ANONYMOUS.to_owned(), String::new())].into());
}

#[tokio::test]
async fn a_volume_in_use_is_not_removed() {
    let root = tempfile::tempdir().unwrap();
    let all = open(root.path()).await;
    all.create(named("data")).await.unwrap();
    let users = ["c1".to_owned(), "c2".to_owned()];
    let error = all.remove("data", true, &users).await.unwrap_err();
    assert_eq!(error.to_string(), "remove data: volume is in use - [c1, c2]");
    all.remove("data", false, &[]).await.unwrap();
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    assert_eq!(all.remove("data", false, &[]).await.unwrap_err().to_string(), "get data: no such volume");
    all.remove("data", true, &[]).await.unwrap();
}

#[tokio::test]
async fn temporary_directories_are_deleted_and_unreadable_volumes_are_kept() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join(".tmp-1/_data")).unwrap();
    fs::create_dir_all(root.path().join("odd/_data")).unwrap();
    let all = open(root.path()).await;
    assert_eq!(all.list(), []);
    assert!(!root.path().join(".tmp-1").exists() && root.path().join("odd/_data").exists());
}

#[tokio::test]
async fn other_drivers_are_not_found() {
    let root = tempfile::tempdir().unwrap();
    let new = NewVolume { name: "data".into(), driver: "cloud".into(), ..NewVolume::default() };
    let error = open(root.path()).await.create(new).await.unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with("error looking up volume plugin cloud: plugin \"cloud\" not found: start it"), "{text}");
}
