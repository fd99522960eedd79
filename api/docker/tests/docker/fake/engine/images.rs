//! Images and registries of the engine in memory.

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use skep_backend::EngineError;
use skep_backend::engine::{Distribution, ImageDocument};
use skep_backend::image_transfer::{Archive, RemoteArchive};
use skep_proto::model::engine::{ByteProgress, Image, PullProgress, RemovedImages};
use skep_proto::model::image_transfer::{FoundRepository, PushProgress, PushedTag};
use skep_proto::platform::ImagePlatform;

use super::FakeEngine;

pub const DIGEST: &str = "sha256:f32797e78b1d2fe71e7434de49b3447ce9a8b2a0f6f6baf5319b9cced98a09f4";

/// The image that every engine has.
pub fn busybox() -> Image {
    Image {
        id: "sha256:ef40b91460f43ef5098a99baa79ac74dbf179103886fe3cfa0c7985ac2d4205b".into(),
        tags: vec!["10.99.0.1:5055/bb:1".into(), "bb:1".into()],
        digests: vec![format!("10.99.0.1:5055/bb@{DIGEST}")],
        created: "2026-11-20T23:18:24.141319393Z".into(),
        size: 1_985_572,
        architecture: "amd64".into(),
        os: "linux".into(),
        layers: vec!["sha256:2e51e1788401a2cf524cb3bbfaa0b6f4719fd30986e4bd5c138a60314fd5c495".into()],
        ..Image::default()
    }
}

impl FakeEngine {
    pub(super) async fn images(&self) -> Result<Vec<Image>, EngineError> {
        Ok(self.state.lock().images.clone())
    }

    pub(super) async fn image(&self, reference: &str) -> Result<Image, EngineError> {
        let state = self.state.lock();
        let fits = |i: &&Image| i.id == reference || i.tags.iter().any(|t| t == reference);
        state.images.iter().find(fits).cloned().ok_or_else(|| EngineError::NoSuchImage(reference.to_owned()))
    }

    pub(super) async fn image_document(&self, reference: &str) -> Result<ImageDocument, EngineError> {
        self.image(reference).await?;
        let json = r#"{"history":[{"created_by":"ADD busybox"},{"created_by":"CMD sh","empty_layer":true}]}"#.into();
        Ok(ImageDocument { json, layer_sizes: vec![1_985_572] })
    }

    pub(super) async fn pull(
        &self,
        reference: &str,
    ) -> Result<BoxStream<'static, Result<PullProgress, EngineError>>, EngineError> {
        if reference.contains("nosuch") {
            return Err(EngineError::NotInRegistry(format!(
                "manifest for {reference} not found: manifest unknown: manifest unknown"
            )));
        }
        let line = |id: &str, status: String| Ok(PullProgress { id: id.into(), status, bytes: None });
        let lines = vec![
            line("1", "Pulling from bb".into()),
            line("", format!("Digest: {DIGEST}")),
            line("", format!("Status: Image is up to date for {reference}")),
        ];
        Ok(futures_util::stream::iter(lines).boxed())
    }

    pub(super) async fn load(
        &self,
        archive: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Vec<String>, EngineError> {
        let bytes: usize = archive.map(|c| c.map_or(0, |c| c.len())).collect::<Vec<_>>().await.iter().sum();
        Ok(vec![format!("bb:{bytes}")])
    }

    /// The archive is a text that tells what was asked for.
    pub(super) async fn save(&self, images: &[String], platform: Option<String>) -> Result<Archive, EngineError> {
        Ok(bytes_of(format!("{} {platform:?}", images.join(" "))))
    }

    pub(super) async fn push(
        &self,
        reference: &str,
    ) -> Result<BoxStream<'static, Result<PushProgress, EngineError>>, EngineError> {
        if reference == "nosuch" {
            let message = format!("An image does not exist locally with the tag: {reference}");
            return Ok(futures_util::stream::iter([Err(EngineError::Invalid(message))]).boxed());
        }
        let line =
            |id: &str, status: String, bytes| Ok(PushProgress::Step(PullProgress { id: id.into(), status, bytes }));
        let lines = vec![
            line("", format!("The push refers to repository [{reference}]"), None),
            line("2e51e1788401", "Preparing".into(), None),
            line("2e51e1788401", "Pushing".into(), Some(ByteProgress { done: 1, total: 2 })),
            Ok(PushProgress::Pushed(PushedTag { tag: "2".into(), digest: DIGEST.into(), size: 527 })),
        ];
        Ok(futures_util::stream::iter(lines).boxed())
    }

    /// The found repository has as many stars as the limit.
    pub(super) async fn search(&self, term: &str, limit: usize) -> Result<Vec<FoundRepository>, EngineError> {
        let found = FoundRepository { name: term.into(), is_official: true, stars: limit as u64, ..Default::default() };
        Ok(vec![found])
    }

    pub(super) async fn download(&self, url: &str) -> Result<RemoteArchive, EngineError> {
        Ok(RemoteArchive { url: url.into(), size: Some(7), content: bytes_of("content".into()) })
    }

    pub(super) async fn import(&self, archive: Archive) -> Result<String, EngineError> {
        archive.collect::<Vec<_>>().await;
        Ok(DIGEST.into())
    }

    pub(super) async fn tag(&self, reference: &str, name: &str) -> Result<(), EngineError> {
        let id = self.image(reference).await?.id;
        let mut state = self.state.lock();
        let image = state.images.iter_mut().find(|i| i.id == id).unwrap();
        image.tags.push(name.trim_start_matches("docker.io/library/").to_owned());
        Ok(())
    }

    pub(super) async fn remove_image(&self, reference: &str) -> Result<RemovedImages, EngineError> {
        let id = self.image(reference).await?.id;
        let mut state = self.state.lock();
        let image = state.images.iter_mut().find(|i| i.id == id).unwrap();
        image.tags.retain(|t| t != reference);
        Ok(RemovedImages { untagged: vec![reference.to_owned()], deleted: Vec::new() })
    }

    pub(super) async fn login(&self, username: &str, password: &str) -> Result<String, EngineError> {
        if username == password {
            Err(EngineError::Unauthorized("unauthorized: incorrect username or password".into()))
        } else {
            Ok("Login Succeeded".into())
        }
    }

    pub(super) async fn distribution(&self, reference: &str) -> Result<Distribution, EngineError> {
        if reference.contains("nosuch") {
            return Err(EngineError::Registry(
                "Get \"https://registry-1.docker.io/v2/\": dial tcp: i/o timeout".into(),
            ));
        }
        Ok(Distribution {
            digest: DIGEST.into(),
            media_type: "application/vnd.docker.distribution.manifest.v2+json".into(),
            size: 527,
            platforms: vec![ImagePlatform { architecture: "amd64".into(), os: "linux".into(), variant: String::new() }],
        })
    }
}

fn bytes_of(text: String) -> Archive {
    futures_util::stream::iter([Ok(Bytes::from(text))]).boxed()
}
