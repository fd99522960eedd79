use std::time::Duration;

use base64::Engine;
use futures_util::StreamExt;
use serde_json::json;
use skep_proto::digest::Digest;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::PullProgress;

use super::super::document::OCI_INDEX;
use super::super::fixture::{Sample, World, world};
use super::super::{CollectPolicy, ImageError, PullPolicy};
use super::fake::{FakeRegistry, Faults, Login};

fn sample() -> Sample {
    let big = "0123456789".repeat(20_000);
    Sample::new("run", &[&[("a", "lower"), ("big", &big)], &[("a", "upper")]])
}

async fn setup(login: Login, faults: Faults) -> (World, FakeRegistry, Sample) {
    let world = world().await;
    let registry = FakeRegistry::start(login, faults).await;
    let sample = sample();
    registry.add("app", "1", &sample);
    (world, registry, sample)
}

fn auth(json: &str) -> RegistryAuth {
    RegistryAuth(base64::engine::general_purpose::URL_SAFE.encode(json))
}

async fn pull(world: &World, reference: &str, auth: Option<&RegistryAuth>) -> Result<Vec<PullProgress>, ImageError> {
    let mut lines = Vec::new();
    let mut stream = world.images.pull(reference, None, auth).await?;
    while let Some(line) = stream.next().await {
        lines.push(line?);
    }
    Ok(lines)
}

/// Lines without byte counts and without those that depend on the order of parallel downloads.
fn shown(lines: &[PullProgress]) -> Vec<String> {
    let fixed = lines.iter().filter(|line| line.bytes.is_none() && line.status != "Waiting");
    fixed.map(|line| format!("{}|{}", line.id, line.status)).collect()
}

#[tokio::test]
async fn a_pull_reports_its_steps_in_dockers_words() {
    let (world, registry, sample) = setup(Login::None, Faults::default()).await;
    let reference = format!("{}/app:1", registry.address);
    let lines = shown(&pull(&world, &reference, None).await.unwrap());
    let short: Vec<String> = sample.layers.iter().map(|layer| Digest::of(layer).short()).collect();
    let digest = Digest::of(&sample.manifest);
    assert_eq!(
        lines[..3],
        [
            "1|Pulling from app".to_owned(),
            format!("{}|Pulling fs layer", short[0]),
            format!("{}|Pulling fs layer", short[1])
        ]
    );
    for layer in &short {
        let steps: Vec<&str> =
            lines.iter().filter_map(|line| line.strip_prefix(&format!("{layer}|"))).skip(1).collect();
        assert_eq!(steps, ["Verifying Checksum", "Download complete", "Pull complete"]);
    }
    assert_eq!(
        lines[lines.len() - 2..],
        [format!("|Digest: {digest}"), format!("|Status: Downloaded newer image for {reference}")]
    );
    let image = world.images.get(&reference).unwrap();
    assert_eq!(image.digests, [format!("{}/app@{digest}", registry.address)]);

    let again = shown(&pull(&world, &reference, None).await.unwrap());
    assert_eq!(
        again,
        [
            "1|Pulling from app".to_owned(),
            format!("{}|Already exists", short[0]),
            format!("{}|Already exists", short[1]),
            format!("|Digest: {digest}"),
            format!("|Status: Image is up to date for {reference}"),
        ]
    );
}

#[tokio::test]
async fn an_interrupted_download_is_resumed() {
    let (world, registry, sample) = setup(Login::None, Faults { cuts: 3, ..Faults::default() }).await;
    pull(&world, &format!("{}/app:1", registry.address), None).await.unwrap();
    let all: Vec<String> = sample.layers.iter().flat_map(|layer| registry.requests_for(layer)).collect();
    assert_eq!(all.len(), 2 + 3, "{all:?}");
    assert!(all.iter().any(|request| !request.ends_with("None") && !request.ends_with("Some(0)")), "{all:?}");
    assert_eq!(world.images.list()[0].id, sample.id());
}

#[tokio::test]
async fn an_interrupted_download_starts_over_if_the_registry_ignores_ranges() {
    let (world, registry, _) = setup(Login::None, Faults { cuts: 2, no_ranges: true, ..Faults::default() }).await;
    pull(&world, &format!("{}/app:1", registry.address), None).await.unwrap();
}

#[tokio::test]
async fn an_interrupted_download_starts_over_if_the_registry_refuses_ranges() {
    let (world, registry, _) = setup(Login::None, Faults { cuts: 1, refuses_ranges: true, ..Faults::default() }).await;
    pull(&world, &format!("{}/app:1", registry.address), None).await.unwrap();
}

#[tokio::test]
async fn a_pull_outlasts_an_outage_for_longer_than_docker() {
    let (world, registry, _) = setup(Login::None, Faults { layer_outage: usize::MAX, ..Faults::default() }).await;
    let mut stream = world.images.pull(&format!("{}/app:1", registry.address), None, None).await.unwrap();
    let began = tokio::time::Instant::now();
    // A paused clock would jump to the time limits of requests. A blocking task keeps it still, so it moves in steps.
    tokio::time::pause();
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv());
    let error = loop {
        match futures_util::poll!(stream.next()) {
            std::task::Poll::Ready(step) => match step.unwrap() {
                Ok(_) => {}
                Err(error) => break error,
            },
            std::task::Poll::Pending => tokio::time::advance(Duration::from_millis(20)).await,
        }
    };
    assert!(error.is_temporary(), "{error}");
    assert!(began.elapsed() > Duration::from_secs(50), "Docker pauses for 5, 10, 15 and 20 s");
}

#[tokio::test]
async fn a_name_that_redirects_is_pulled_without_giving_its_credentials_away() {
    let password = auth(r#"{"username":"user","password":"secret"}"#);
    let front_of = async |registry: &FakeRegistry| {
        let faults = Faults { redirects_to: Some(registry.address.clone()), ..Faults::default() };
        FakeRegistry::start(Login::None, faults).await
    };
    let (world, public, sample) = setup(Login::Public, Faults::default()).await;
    let front = front_of(&public).await;
    pull(&world, &format!("{}/app:1", front.address), Some(&password)).await.unwrap();
    assert_eq!(world.images.list()[0].id, sample.id());
    assert_eq!(public.authorizations(), ["Bearer granted".to_owned()].into());
    assert_eq!(front.authorizations(), [].into());

    for login in [Login::Basic, Login::Bearer] {
        let private = FakeRegistry::start(login, Faults::default()).await;
        let front = front_of(&private).await;
        let pulled = pull(&world, &format!("{}/app:1", front.address), Some(&password)).await.unwrap_err();
        let logged_in = world.images.login(&front.address, "user", "secret", "").await.unwrap_err();
        for error in [pulled, logged_in] {
            assert!(error.to_string().contains(&format!("log in to {}", private.address)), "{error}");
        }
        assert_eq!(private.authorizations(), [].into());
    }
}

#[tokio::test]
async fn look_ups_and_a_pull_of_a_tag_request_its_manifest_once() {
    let (world, registry, sample) = setup(Login::None, Faults::default()).await;
    let reference = format!("{}/app:1", registry.address);
    let digest = Digest::of(&sample.manifest).to_string();
    assert_eq!(world.images.tag_digest(&reference, None, std::slice::from_ref(&digest)).await.unwrap(), digest);
    assert_eq!(registry.manifests(), 0, "a known digest needs no document");
    assert_eq!(world.images.tag_digest(&reference, None, &[]).await.unwrap(), digest);
    assert_eq!(world.images.distribution(&reference, None).await.unwrap().digest, digest);
    world.images.declared_volumes(&format!("{reference}@{digest}"), None).await.unwrap();
    pull(&world, &reference, None).await.unwrap();
    assert_eq!((registry.manifests(), registry.requests_for(&sample.config).len()), (1, 1));

    let moved = Sample::new("other", &[]);
    registry.add("app", "1", &moved);
    let found = world.images.tag_digest(&reference, None, &[digest]).await.unwrap();
    assert_eq!(found, Digest::of(&moved.manifest).to_string());
}

#[tokio::test]
async fn requests_are_retried_while_a_registry_is_unavailable() {
    let (world, registry, _) = setup(Login::None, Faults { unavailable: 2, ..Faults::default() }).await;
    pull(&world, &format!("{}/app:1", registry.address), None).await.unwrap();
}

#[tokio::test]
async fn blobs_with_wrong_content_or_length_are_refused_and_deleted() {
    for faults in [Faults { forged: true, ..Faults::default() }, Faults { endless: true, ..Faults::default() }] {
        let forged = faults.forged;
        let (world, registry, sample) = setup(Login::None, faults).await;
        let error = pull(&world, &format!("{}/app:1", registry.address), None).await.unwrap_err();
        match forged {
            true => assert!(matches!(error, ImageError::WrongDigest { .. }), "{error}"),
            false => assert!(matches!(error, ImageError::Malformed(_)), "{error}"),
        }
        assert_eq!(world.images.list(), []);
        for layer in &sample.layers {
            let path = format!("content/blobs/sha256/{}", Digest::of(layer).hex());
            assert!(!world.dir.path().join(path).exists());
        }
    }
}

#[tokio::test]
async fn two_pulls_of_one_image_download_each_layer_once() {
    let (world, registry, sample) = setup(Login::None, Faults::default()).await;
    let reference = format!("{}/app:1", registry.address);
    let (first, second) = tokio::join!(pull(&world, &reference, None), pull(&world, &reference, None));
    first.unwrap();
    second.unwrap();
    for layer in &sample.layers {
        assert_eq!(registry.requests_for(layer).len(), 1);
    }
}

#[tokio::test]
async fn a_pull_can_be_cancelled_and_repeated() {
    let (world, registry, _) = setup(Login::None, Faults::default()).await;
    let reference = format!("{}/app:1", registry.address);
    let mut stream = world.images.pull(&reference, None, None).await.unwrap();
    stream.next().await.unwrap().unwrap();
    drop(stream);
    pull(&world, &reference, None).await.unwrap();
    world.images.collect(CollectPolicy::Dangling).await.unwrap();
    assert!(world.images.resolve(&reference, PullPolicy::Never, None).await.unwrap().layers.iter().all(|l| l.is_dir()));
}

#[tokio::test]
async fn existing_layers_are_not_downloaded_again() {
    let (world, registry, sample) = setup(Login::None, Faults::default()).await;
    pull(&world, &format!("{}/app:1", registry.address), None).await.unwrap();
    let mut second = Sample::new("other", &[]);
    second.layers = vec![sample.layers[0].clone()];
    let config = json!({"os": "linux", "rootfs": {"type": "layers", "diff_ids": [Digest::of(&second.layers[0])]}});
    second.config = serde_json::to_vec(&config).unwrap();
    let mut manifest: serde_json::Value = serde_json::from_slice(&sample.manifest).unwrap();
    manifest["config"] = json!({"digest": Digest::of(&second.config), "size": second.config.len()});
    manifest["layers"].as_array_mut().unwrap().truncate(1);
    second.manifest = serde_json::to_vec(&manifest).unwrap();
    registry.add("app", "2", &second);
    registry.clear_requests();
    let lines = shown(&pull(&world, &format!("{}/app:2", registry.address), None).await.unwrap());
    assert!(lines[1].ends_with("|Already exists"), "{lines:?}");
    assert_eq!(registry.requests_for(&sample.layers[0]), Vec::<String>::new());
}

#[tokio::test]
async fn the_nodes_platform_is_pulled_from_an_index_and_the_index_digest_is_kept() {
    let (world, registry, sample) = setup(Login::None, Faults::default()).await;
    let other = Sample::new("other", &[&[("x", "y")]]);
    let architecture = super::super::Platform::host().architecture;
    let entry = |manifest: &[u8], architecture: &str| {
        json!({"mediaType": "m", "digest": Digest::of(manifest), "size": manifest.len(),
            "platform": {"os": "linux", "architecture": architecture}})
    };
    let index = serde_json::to_vec(&json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [
        entry(&other.manifest, "s390x"), entry(&sample.manifest, &architecture)]}))
    .unwrap();
    registry.add("multi", "other", &other);
    registry.add("multi", "host", &sample);
    registry.add_manifest("multi", "1", &index);
    let reference = format!("{}/multi:1", registry.address);
    pull(&world, &reference, None).await.unwrap();
    let image = world.images.get(&reference).unwrap();
    assert_eq!(
        (image.id, image.digests),
        (sample.id(), vec![format!("{}/multi@{}", registry.address, Digest::of(&index))])
    );

    let pinned = format!("{reference}@{}", Digest::of(&index));
    registry.clear_requests();
    assert!(world.images.resolve(&pinned, PullPolicy::Always, None).await.is_ok());
    assert_eq!(registry.requests(), 0, "a local digest needs no request");

    let none = world.images.pull(&reference, Some("linux/riscv64"), None).await.map(drop).unwrap_err();
    assert!(none.to_string().starts_with("no matching manifest for linux/riscv64 in the manifest list"), "{none}");

    let found = world.images.distribution(&reference, None).await.unwrap();
    assert_eq!((found.digest, found.size), (Digest::of(&index).to_string(), index.len() as u64));
    assert_eq!(found.media_type, OCI_INDEX);
    assert_eq!(found.platforms.len(), 2);
}

#[tokio::test]
async fn a_digest_is_pulled_only_from_a_repository_that_has_it() {
    let (world, registry, sample) = setup(Login::None, Faults::default()).await;
    pull(&world, &format!("{}/app:1", registry.address), None).await.unwrap();
    let other = format!("{}/other@{}", registry.address, Digest::of(&sample.manifest));
    assert!(matches!(pull(&world, &other, None).await, Err(ImageError::NoManifest(_))));
    registry.add("other", "1", &sample);
    registry.clear_requests();
    pull(&world, &other, None).await.unwrap();
    assert_eq!(registry.manifests(), 0, "the stored manifest is used");
}

#[tokio::test]
async fn a_missing_manifest_is_reported_in_dockers_words() {
    let (world, registry, _) = setup(Login::None, Faults::default()).await;
    let reference = format!("{}/nosuch:2", registry.address);
    let error = pull(&world, &reference, None).await.unwrap_err();
    assert!(matches!(error, ImageError::NoManifest(_)));
    assert_eq!(error.to_string(), format!("manifest for {reference} not found: manifest unknown: manifest unknown"));
}

#[tokio::test]
async fn the_error_names_an_unreachable_registry() {
    let world = world().await;
    let gone = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let error = pull(&world, &format!("{gone}/app:1"), None).await.unwrap_err();
    assert!(matches!(error, ImageError::Registry(_)));
    assert_eq!(error.to_string(), format!("Get \"http://{gone}/v2/\": Connection refused (os error 111)"));
}

#[tokio::test]
async fn private_repositories_need_correct_credentials() {
    for login in [Login::Basic, Login::Bearer] {
        let (world, registry, _) = setup(login, Faults::default()).await;
        let reference = format!("{}/app:1", registry.address);
        let anonymous = pull(&world, &reference, None).await.unwrap_err();
        assert!(matches!(anonymous, ImageError::AccessDenied(_) | ImageError::Unauthorized(_)), "{anonymous}");
        let wrong = auth(r#"{"username":"user","password":"guess"}"#);
        let refused = pull(&world, &reference, Some(&wrong)).await.unwrap_err();
        assert!(matches!(refused, ImageError::Unauthorized(_)), "{refused}");
        let right = auth(r#"{"username":"user","password":"secret"}"#);
        pull(&world, &reference, Some(&right)).await.unwrap();
    }
    let (world, registry, _) = setup(Login::Bearer, Faults::default()).await;
    let identity = auth(r#"{"username":"user","identitytoken":"refresh"}"#);
    pull(&world, &format!("{}/app:1", registry.address), Some(&identity)).await.unwrap();
}

#[tokio::test]
async fn the_next_credentials_are_tried_after_a_refusal_and_the_refused_ones_are_named() {
    use skep_proto::model::registry_auth;
    use skep_proto::model::repository::Confidential;
    for login in [Login::Basic, Login::Bearer] {
        let (world, registry, _) = setup(login, Faults::default()).await;
        let reference = format!("{}/app:1", registry.address);
        let with_stored = |password: &str| {
            let registry = registry.address.clone();
            let password = Confidential(password.into());
            let stored = registry_auth::Login { registry, user: "user".into(), password, ..Default::default() };
            let old = auth(r#"{"username":"user","password":"old"}"#);
            registry_auth::Logins { logins: vec![stored] }.for_image(&[].into(), &reference, Some(old))
        };
        let refused = pull(&world, &reference, with_stored("guess").as_ref()).await.unwrap_err().to_string();
        assert!(refused.contains("refused: the credentials that a client sent, the login of the cluster"), "{refused}");
        world.images.distribution(&reference, with_stored("secret").as_ref()).await.unwrap();
        pull(&world, &reference, with_stored("secret").as_ref()).await.unwrap();
    }
}

#[tokio::test]
async fn anonymous_access_to_a_private_repository_is_denied_in_dockers_words() {
    let (world, registry, _) = setup(Login::Basic, Faults::default()).await;
    let name = format!("{}/app", registry.address);
    assert_eq!(
        pull(&world, &format!("{name}:1"), None).await.unwrap_err().to_string(),
        format!(
            "pull access denied for {name}, repository does not exist or may require 'docker login': denied: requested \
             access to the resource is denied"
        )
    );
}

#[tokio::test]
async fn a_login_is_checked_with_the_registry() {
    for login in [Login::Basic, Login::Bearer] {
        let (world, registry, _) = setup(login, Faults::default()).await;
        assert_eq!(world.images.login(&registry.address, "user", "secret", "").await.unwrap(), "Login Succeeded");
        let refused = world.images.login(&registry.address, "user", "guess", "").await.unwrap_err();
        assert!(matches!(refused, ImageError::Unauthorized(_)), "{refused}");
    }
}

#[tokio::test]
async fn the_local_image_is_used_when_the_registry_is_unreachable() {
    let (world, registry, sample) = setup(Login::None, Faults::default()).await;
    let reference = format!("{}/app:1", registry.address);
    let used = world.images.resolve(&reference, PullPolicy::IfNotPresent, None).await.unwrap();
    assert_eq!(used.id, sample.id());
    drop(registry);
    assert_eq!(world.images.resolve(&reference, PullPolicy::Always, None).await.unwrap().id, sample.id());
    let other = world.images.resolve(&format!("{reference}x"), PullPolicy::Always, None).await;
    assert!(matches!(other, Err(ImageError::Registry(_))));
}

#[test]
fn registries_are_insecure_by_name_or_subnet() {
    let registries = super::Registries::new(
        vec!["reg.lan:5000".into(), "10.1.0.0/16".into(), "fd00::/8".into()],
        Vec::new(),
        "/none".into(),
    );
    for plain in ["reg.lan:5000", "10.1.2.3:5000", "10.1.2.3", "[fd00::1]:5000", "127.0.0.1:1", "localhost:1"] {
        assert!(registries.is_insecure(plain), "{plain}");
    }
    for secure in ["reg.lan", "reg.lan:5001", "10.2.0.1:5000", "[fe80::1]:5000", "10.1.2.3.example:5000"] {
        assert!(!registries.is_insecure(secure), "{secure}");
    }
}

#[tokio::test]
async fn pulling_an_unchanged_image_requests_no_manifest() {
    let (world, registry, sample) = setup(Login::None, Faults::default()).await;
    let reference = format!("{}/app:1", registry.address);
    pull(&world, &reference, None).await.unwrap();
    registry.clear_requests();
    pull(&world, &reference, None).await.unwrap();
    assert_eq!(registry.manifests(), 0);
    let other = Sample::new("other", &[&[("a", "new")]]);
    registry.add("app", "1", &other);
    pull(&world, &reference, None).await.unwrap();
    assert_eq!((registry.manifests(), world.images.get(&reference).unwrap().id), (1, other.id()));
    assert_ne!(other.id(), sample.id());
}

#[tokio::test]
async fn a_token_that_expires_during_a_pull_is_replaced() {
    for login in [r#"{"username":"user","password":"secret"}"#, r#"{"identitytoken":"refresh"}"#] {
        let (world, registry, sample) =
            setup(Login::Bearer, Faults { expires_at_blob: true, ..Faults::default() }).await;
        pull(&world, &format!("{}/app:1", registry.address), Some(&auth(login))).await.unwrap();
        assert_eq!(world.images.list()[0].id, sample.id());
    }
}

#[tokio::test]
async fn a_registry_is_left_alone_for_as_long_as_it_asks() {
    let (world, registry, _) = setup(Login::None, Faults::default()).await;
    registry.add_answer("/v2/app/manifests/1", "429 Too Many Requests", "Retry-After: 3600\r\n", "");
    let error = pull(&world, &format!("{}/app:1", registry.address), None).await.unwrap_err();
    assert!(error.to_string().contains("toomanyrequests: the registry asks to wait 3"), "{error}");
    assert_eq!(registry.manifests(), 0, "the answer to HEAD has asked for the pause");
}

#[tokio::test]
async fn a_short_page_of_tags_continues_at_its_link() {
    let (world, registry, _) = setup(Login::None, Faults::default()).await;
    let link = "Link: </v2/app/tags/list?n=2&last=b>; rel=\"next\"\r\n";
    registry.add_answer("/v2/app/tags/list?n=1000", "200 OK", link, r#"{"tags":["a","b"]}"#);
    registry.add_document("/v2/app/tags/list?n=2&last=b", r#"{"tags":["c"]}"#);
    let tags = world.images.tags(&format!("{}/app", registry.address), None).await.unwrap();
    assert_eq!(tags, ["a", "b", "c"].map(str::to_owned).into());
}
