use futures_util::StreamExt;
use serde_json::Value;
use skep_proto::digest::Digest;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::PullProgress;
use skep_proto::model::image_transfer::{
    Annotation, AnnotationLevel, Compression, ImageFormat, PushProgress, PushTarget, PushedTag,
};

use super::super::fixture::{Sample, World, tar_of, upload, world};
use super::super::{Draft, Hold, ImageError, Images, ImagesConfig};
use super::Mirror;
use super::fake::{FakeRegistry, Faults, Login};

fn sample() -> Sample {
    let big: String = (0..60_000).map(|n: u32| format!("{:x}", n.wrapping_mul(2_654_435_761))).collect();
    Sample::new("run", &[&[("big", &big)], &[("a", "upper")]])
}

async fn pull(images: &Images, reference: &str) -> Result<(), ImageError> {
    let mut stream = images.pull(reference, None, None).await?;
    while let Some(line) = stream.next().await {
        line?;
    }
    Ok(())
}

/// Lines without byte counts, and what was pushed.
async fn push(
    world: &World,
    name: &str,
    auth: Option<&RegistryAuth>,
) -> Result<(Vec<String>, Vec<PushedTag>), ImageError> {
    let mut lines = Vec::new();
    let mut pushed = Vec::new();
    let mut stream = world.images.push(name, None, auth).await?;
    while let Some(step) = stream.next().await {
        match step? {
            PushProgress::Step(PullProgress { id, status, bytes: None }) => lines.push(format!("{id}|{status}")),
            PushProgress::Step(_) => {}
            PushProgress::Pushed(tag) => pushed.push(tag),
        }
    }
    Ok((lines, pushed))
}

fn credentials(json: &str) -> RegistryAuth {
    use base64::Engine;
    RegistryAuth(base64::prelude::BASE64_URL_SAFE.encode(json))
}

#[tokio::test]
async fn a_pulled_image_keeps_its_digest_and_its_layers_are_mounted() {
    let world = world().await;
    let registry = FakeRegistry::start(Login::None, Faults::default()).await;
    let sample = sample();
    registry.add("app", "1", &sample);
    let digest = Digest::of(&sample.manifest);
    pull(&world.images, &format!("{}/app@{digest}", registry.address)).await.unwrap();
    let target = format!("{}/team/copy", registry.address);
    world.images.tag(&sample.id(), &format!("{target}:2")).await.unwrap();
    let (lines, pushed) = push(&world, &format!("{target}:2"), None).await.unwrap();

    let layers: Vec<String> = sample.layers.iter().rev().map(|layer| Digest::of(layer).short()).collect();
    assert_eq!(lines[0], format!("|The push refers to repository [{target}]"));
    assert_eq!(lines[1..3], [format!("{}|Preparing", layers[0]), format!("{}|Preparing", layers[1])]);
    for layer in &layers {
        assert!(lines.contains(&format!("{layer}|Mounted from app")), "{lines:?}");
    }
    let size = sample.manifest.len() as u64;
    assert_eq!(lines.last().unwrap(), &format!("|2: digest: {digest} size: {size}"));
    assert_eq!(pushed, [PushedTag { tag: "2".into(), digest: digest.to_string(), size }]);
    assert_eq!(registry.document("team/copy/manifests/2").unwrap(), sample.manifest);
    assert!(world.images.get(&sample.id()).unwrap().digests.contains(&format!("{target}@{digest}")));

    let (again, _) = push(&world, &target, None).await.unwrap();
    assert!(again.contains(&format!("{}|Layer already exists", layers[0])), "{again:?}");
}

#[tokio::test]
async fn layers_made_here_are_compressed_once_and_the_image_keeps_its_id() {
    let world = world().await;
    let registry = FakeRegistry::start(Login::None, Faults::default()).await;
    let sample = sample();
    let names = ["1", "2"].map(|tag| format!("{}/app:{tag}", registry.address));
    world.images.load(upload(sample.docker_archive(&[&names[0], &names[1]]))).await.unwrap();
    // Without a tag, all are pushed.
    let (lines, pushed) = push(&world, &format!("{}/app", registry.address), None).await.unwrap();
    assert_eq!(pushed.iter().map(|p| p.tag.as_str()).collect::<Vec<_>>(), ["1", "2"]);
    assert_eq!(pushed[0].digest, pushed[1].digest);
    assert_eq!(lines.iter().filter(|line| line.ends_with("|Pushed")).count(), 2, "{lines:?}");
    let manifest: Value = serde_json::from_slice(&registry.document("app/manifests/1").unwrap()).unwrap();
    for (layer, plain) in manifest["layers"].as_array().unwrap().iter().zip(&sample.layers) {
        assert_eq!(layer["mediaType"], "application/vnd.oci.image.layer.v1.tar+gzip");
        let blob = registry.document(&format!("app/blobs/{}", layer["digest"].as_str().unwrap())).unwrap();
        assert_eq!(layer["size"], blob.len());
        let mut unpacked = Vec::new();
        std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(&blob[..]), &mut unpacked).unwrap();
        assert_eq!(&unpacked, plain);
    }
    assert_eq!(world.images.get(&names[0]).unwrap().id, sample.id());
    // Two compressed layers, the configuration and the manifest: the plain layers are gone.
    assert_eq!(world.count("content/blobs/sha256"), 4);

    let other = super::super::fixture::world().await;
    pull(&other.images, &names[0]).await.unwrap();
    assert_eq!(other.images.get(&names[0]).unwrap().id, sample.id());
}

#[tokio::test]
async fn an_interrupted_upload_continues_where_the_registry_says() {
    let faults = Faults { upload_cuts: 3, ..Faults::default() };
    let world = world().await;
    let registry = FakeRegistry::start(Login::None, faults).await;
    let sample = sample();
    let name = format!("{}/app:1", registry.address);
    world.images.load(upload(sample.docker_archive(&[&name]))).await.unwrap();
    push(&world, &name, None).await.unwrap();
    let other = super::super::fixture::world().await;
    pull(&other.images, &name).await.unwrap();
    assert_eq!(other.images.get(&name).unwrap().id, sample.id());
}

#[tokio::test]
async fn a_push_logs_in_with_the_client_s_credentials() {
    for login in [Login::Basic, Login::Bearer] {
        let world = world().await;
        let registry = FakeRegistry::start(login, Faults::default()).await;
        let sample = sample();
        let name = format!("{}/app:1", registry.address);
        world.images.load(upload(sample.docker_archive(&[&name]))).await.unwrap();
        let anonymous = push(&world, &name, None).await.unwrap_err();
        assert!(matches!(anonymous, ImageError::Unauthorized(_)), "{anonymous}");
        if login == Login::Basic {
            assert_eq!(anonymous.to_string(), "no basic auth credentials");
        }
        let wrong = credentials(r#"{"username":"user","password":"guess"}"#);
        assert!(matches!(push(&world, &name, Some(&wrong)).await, Err(ImageError::Unauthorized(_))));
        let right = credentials(r#"{"username":"user","password":"secret"}"#);
        push(&world, &name, Some(&right)).await.unwrap();
    }
}

#[tokio::test]
async fn what_cannot_be_pushed_is_refused_in_dockers_words() {
    let world = world().await;
    world.images.load(upload(sample().docker_archive(&["r.example/app:1"]))).await.unwrap();
    for (name, expected) in [
        ("r.example/nosuch:1", "An image does not exist locally with the tag: r.example/nosuch"),
        ("r.example/app:2", "tag does not exist: r.example/app:2"),
        ("r.example/APP:1", "invalid reference format: repository name (APP) must be lowercase"),
    ] {
        assert_eq!(push(&world, name, None).await.unwrap_err().to_string(), expected);
    }
    let digest = format!("r.example/app@{}", Digest::of(b""));
    assert_eq!(push(&world, &digest, None).await.unwrap_err().to_string(), "cannot push a digest reference");
    assert!(matches!(push(&world, "skep/whoami:latest", None).await, Err(ImageError::Invalid(_))));
}

#[tokio::test]
async fn mirrors_are_tried_in_order_and_their_errors_are_not_the_client_s() {
    let empty = FakeRegistry::start(Login::None, Faults::default()).await;
    let full = FakeRegistry::start(Login::None, Faults::default()).await;
    let sample = sample();
    full.add("library/app", "1", &sample);
    let dir = tempfile::tempdir().unwrap();
    let mirror = |registry: &FakeRegistry| format!("http://{}", registry.address).parse::<Mirror>().unwrap();
    let config = ImagesConfig { mirrors: vec![mirror(&empty), mirror(&full)], ..ImagesConfig::new(dir.path().into()) };
    let images = Images::open(config, std::sync::Arc::new(|| skep_proto::model::Timestamp(0))).await.unwrap();
    pull(&images, "app:1").await.unwrap();
    assert_eq!(images.get("app:1").unwrap().id, sample.id());
    assert!(empty.manifests() > 0, "the first mirror was asked");
    assert_eq!(images.distribution("app:1", None).await.unwrap().digest, Digest::of(&sample.manifest).to_string());
}

#[tokio::test]
async fn a_refused_mount_is_followed_by_an_upload() {
    let registry = FakeRegistry::start(Login::None, Faults { refuses_mounts: true, ..Faults::default() }).await;
    let world = world().await;
    let sample = sample();
    registry.add("base/app", "1", &sample);
    pull(&world.images, &format!("{}/base/app:1", registry.address)).await.unwrap();
    let target = format!("{}/team/app:1", registry.address);
    world.images.tag(&sample.id(), &target).await.unwrap();
    push(&world, &target, None).await.unwrap();
    assert_eq!(registry.document("team/app/manifests/1").unwrap(), sample.manifest);
}

async fn draft(world: &World, platform: &str) -> (Hold, Draft) {
    let hold = world.images.new_hold();
    let archive = tar_of(&[("platform", platform)]);
    let layer = world.images.add_layer(&hold, Box::new(move |out| Ok(out.write_all(&archive)?))).await.unwrap();
    (hold, Draft { layers: vec![layer], ..Draft::scratch(platform.parse().unwrap()) })
}

async fn push_drafts(world: &World, drafts: &[(Hold, Draft)], name: &str, format: &ImageFormat) -> String {
    let target = PushTarget { name: name.into(), auth: None, is_insecure: false };
    let steps: Vec<_> = world.images.push_drafts(drafts.to_vec(), &target, format).unwrap().collect().await;
    match steps.into_iter().last() {
        Some(Ok(PushProgress::Pushed(tag))) => tag.digest,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn an_image_that_is_built_again_is_pushed_under_the_same_digest() {
    let world = world().await;
    let registry = FakeRegistry::start(Login::None, Faults::default()).await;
    let drafts = [draft(&world, "linux/amd64").await];
    let plain = ImageFormat::default();
    let mut digests = Vec::new();
    for name in ["app:1", "app:1", "other:2"].map(|name| format!("{}/{name}", registry.address)) {
        world.images.add_image(&drafts[0].0, &drafts[0].1, std::slice::from_ref(&name), &plain).await.unwrap();
        digests.push(push(&world, &name, None).await.unwrap().1.remove(0).digest);
        digests.push(push_drafts(&world, &drafts, &name, &plain).await);
    }
    let manifest = registry.document("app/manifests/1").unwrap();
    assert_eq!(digests, vec![Digest::of(&manifest).to_string(); 6]);
    assert!(String::from_utf8(manifest).unwrap().contains("tar+gzip"));
}

#[tokio::test]
async fn an_index_gets_the_tag_once_and_everything_has_the_format() {
    let world = world().await;
    let registry = FakeRegistry::start(Login::None, Faults::default()).await;
    let drafts = [draft(&world, "linux/amd64").await, draft(&world, "linux/arm64").await];
    let note = |level, platform: Option<&str>, value: &str| Annotation {
        level,
        platform: platform.map(Into::into),
        key: "k".into(),
        value: value.into(),
    };
    let annotations = vec![
        note(AnnotationLevel::Manifest, Some("linux/arm64"), "arm"),
        note(AnnotationLevel::Manifest, None, "all"),
        note(AnnotationLevel::Index, None, "index"),
    ];
    let format = ImageFormat { compression: Some(Compression::Zstd), annotations, ..ImageFormat::default() };
    let name = format!("{}/app:1", registry.address);
    push_drafts(&world, &drafts, &name, &format).await;
    assert_eq!((registry.requests_to("/manifests/1"), world.images.list()), (1, vec![]));
    let read = |name: &str| {
        serde_json::from_slice::<Value>(&registry.document(&format!("app/manifests/{name}")).unwrap()).unwrap()
    };
    let index = read("1");
    assert_eq!(index["annotations"]["k"], "index");
    for (entry, value) in index["manifests"].as_array().unwrap().iter().zip(["all", "arm"]) {
        let manifest = read(entry["digest"].as_str().unwrap());
        assert_eq!(manifest["annotations"]["k"], value);
        assert_eq!(manifest["layers"][0]["mediaType"], "application/vnd.oci.image.layer.v1.tar+zstd");
    }
    push_drafts(&world, &drafts[..1], &name, &ImageFormat { has_docker_types: true, ..ImageFormat::default() }).await;
    assert_eq!(read("1")["mediaType"], "application/vnd.docker.distribution.manifest.v2+json");
    assert_eq!(read("1")["layers"][0]["mediaType"], "application/vnd.docker.image.rootfs.diff.tar.gzip");
}
