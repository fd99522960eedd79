use std::collections::BTreeMap;
use std::io::Read;

use futures_util::StreamExt;
use serde_json::{Value, json};
use skep_proto::digest::Digest;

use super::super::fixture::{Archive, Sample, World, upload, world};
use super::super::{CollectPolicy, ImageError};

fn sample(command: &str, top: &str) -> Sample {
    Sample::new(command, &[&[("a", "common")], &[("a", top)]])
}

async fn save(world: &World, names: &[&str]) -> Result<Vec<u8>, ImageError> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let (_, archive) = world.images.save(&names, None).await?;
    Ok(archive.map(Result::unwrap).collect::<Vec<_>>().await.concat())
}

/// Paths and contents of an archive's files.
fn files(archive: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let mut archive = tar::Archive::new(archive);
    let entries = archive.entries().unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| entry.header().entry_type().is_file());
    let read = |mut entry: tar::Entry<'_, &[u8]>| {
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        (entry.path().unwrap().display().to_string(), bytes)
    };
    files.map(read).collect()
}

fn json_of(files: &BTreeMap<String, Vec<u8>>, path: &str) -> Value {
    serde_json::from_slice(&files[path]).unwrap()
}

#[tokio::test]
async fn an_archive_is_an_oci_layout_and_an_archive_of_older_docker_with_each_layer_once() {
    let world = world().await;
    let one = sample("one", "x");
    let two = sample("two", "y");
    world.images.load(upload(one.docker_archive(&["app:1", "app:2"]))).await.unwrap();
    world.images.load(upload(two.docker_archive(&["other:1"]))).await.unwrap();
    let files = files(&save(&world, &["app", "other:1"]).await.unwrap());

    let blob = |bytes: &[u8]| format!("blobs/sha256/{}", Digest::of(bytes).hex());
    let layers = |sample: &Sample| sample.layers.iter().map(|layer| blob(layer)).collect::<Vec<_>>();
    assert_eq!(
        json_of(&files, "manifest.json"),
        json!([
            {"Config": blob(&one.config), "RepoTags": ["app:1", "app:2"], "Layers": layers(&one)},
            {"Config": blob(&two.config), "RepoTags": ["other:1"], "Layers": layers(&two)},
        ])
    );
    let top = |sample: &Sample| Digest::of(&sample.layers[1]).hex();
    let repositories = json!({"app": {"1": top(&one), "2": top(&one)}, "other": {"1": top(&two)}});
    assert_eq!(json_of(&files, "repositories"), repositories);
    let index = json_of(&files, "index.json");
    let names: Vec<_> = index["manifests"].as_array().unwrap().iter().map(|m| &m["annotations"]).collect();
    assert_eq!(names.len(), 3);
    assert_eq!(
        names[0],
        &json!({"io.containerd.image.name": "docker.io/library/app:1", "org.opencontainers.image.ref.name": "1"})
    );
    let blobs = files.iter().filter(|(path, _)| path.starts_with("blobs/"));
    for (path, bytes) in blobs.clone() {
        assert_eq!(*path, blob(bytes));
    }
    assert_eq!(blobs.count(), 2 * 2 + 3, "two configurations, two manifests, three layers");
}

#[tokio::test]
async fn a_saved_image_is_loaded_with_the_same_id_and_manifest() {
    let first = world().await;
    let second = world().await;
    let sample = sample("run", "x");
    first.images.load(upload(sample.oci_layout("docker.io/library/app:1"))).await.unwrap();
    let archive = save(&first, &["app:1"]).await.unwrap();
    assert_eq!(second.images.load(upload(archive.clone())).await.unwrap(), ["Loaded image: app:1"]);
    assert_eq!(second.images.get("app:1").unwrap().id, sample.id());
    assert_eq!(save(&second, &["app:1"]).await.unwrap(), archive, "the manifest is the original one");
}

#[tokio::test]
async fn an_image_is_saved_by_id_without_its_names() {
    let world = world().await;
    let sample = sample("run", "x");
    world.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
    for name in [sample.id(), sample.id()["sha256:".len()..][..12].to_owned()] {
        let files = files(&save(&world, &[&name]).await.unwrap());
        assert_eq!(json_of(&files, "manifest.json")[0]["RepoTags"], Value::Null);
        assert!(!files.contains_key("repositories"));
    }
}

#[tokio::test]
async fn what_cannot_be_saved_is_refused_before_the_first_byte() {
    let world = world().await;
    let sample = sample("run", "x");
    world.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
    assert!(matches!(save(&world, &["app:1", "nosuch"]).await, Err(ImageError::NotFound(_))));
    assert!(matches!(save(&world, &["app:9"]).await, Err(ImageError::NotFound(_))));
    assert!(matches!(save(&world, &[]).await, Err(ImageError::Invalid(_))));
    let other = world.images.save(&["app:1".into()], Some("linux/s390x")).await.map(drop).unwrap_err().to_string();
    assert!(other.contains("app:1 was found but its platform") && other.contains("(linux/s390x)"), "{other}");
    let lost = world.dir.path().join("content/blobs/sha256").join(Digest::of(&sample.layers[0]).hex());
    std::fs::remove_file(lost).unwrap();
    let error = save(&world, &["app:1"]).await.unwrap_err().to_string();
    assert!(error.contains("pull or load the image again"), "{error}");
}

#[tokio::test]
async fn an_image_that_is_removed_while_it_is_saved_arrives_whole() {
    let world = world().await;
    let big = "0123456789".repeat(2_000_000);
    let sample = Sample::new("run", &[&[("big", &big)]]);
    world.images.load(upload(sample.docker_archive(&["app:1"]))).await.unwrap();
    let (_, mut archive) = world.images.save(&["app:1".into()], None).await.unwrap();
    let mut bytes = archive.next().await.unwrap().unwrap().to_vec();
    world.images.remove("app:1", false, &[]).await.unwrap();
    world.images.collect(CollectPolicy::Unused).await.unwrap();
    while let Some(chunk) = archive.next().await {
        bytes.extend_from_slice(&chunk.unwrap());
    }
    world.images.load(upload(bytes)).await.unwrap();
    assert_eq!(world.images.get("app:1").unwrap().id, sample.id());
}

#[tokio::test]
async fn a_manifest_that_does_not_fit_the_listed_layers_is_not_taken() {
    let world = world().await;
    let image = sample("run", "x");
    let other = sample("run", "y");
    let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
    manifest["layers"] = serde_json::from_slice::<Value>(&other.manifest).unwrap()["layers"].clone();
    let manifest = manifest.to_string().into_bytes();
    let mut archive = Archive::new();
    for blob in image.layers.iter().chain([&image.config, &manifest]) {
        archive.file(&format!("blobs/sha256/{}", Digest::of(blob).hex()), blob);
    }
    let path = |bytes: &[u8]| format!("blobs/sha256/{}", Digest::of(bytes).hex());
    let layers: Vec<String> = image.layers.iter().map(|layer| path(layer)).collect();
    let listed = json!([{"Config": path(&image.config), "RepoTags": ["app:1"], "Layers": layers}]);
    archive.file("manifest.json", listed.to_string().as_bytes());
    let index = json!({"manifests": [{"digest": Digest::of(&manifest), "size": manifest.len()}]});
    archive.file("index.json", index.to_string().as_bytes());
    world.images.load(upload(archive.finish())).await.unwrap();
    let files = files(&save(&world, &["app:1"]).await.unwrap());
    assert!(!files.contains_key(&path(&manifest)));
}
