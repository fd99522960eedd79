//! What becomes of a result: an image of the node or a registry, files or an archive for the client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::StreamExt;
use skep_backend::build::{
    BuildClient, BuildError, BuildErrorKind, BuildEvent, BuildStep, Built, Progress as Part, StepId, Warning,
};
use skep_io::task::boxed;
use skep_proto::model::Timestamp;
use skep_proto::model::engine::ByteProgress;
use skep_proto::model::image_transfer::{ImageFormat, PushProgress, PushTarget};
use skep_proto::reference::split_registry;

use crate::client::Client;
use crate::outputs::{CacheOutput, CachePlace, Exports, Output, Push};
use crate::progress::Progress;
use crate::{Face, content, send};

/// The first number of an export's step; those of the build itself are lower.
const FIRST_STEP: StepId = 1 << 30;

/// What clients show, and write to `--iidfile` and `--metadata-file`.
type Answer = BTreeMap<String, String>;

/// One output or cache that the client asked for.
struct Export<'a> {
    face: &'a Arc<Face>,
    progress: &'a Progress,
    session: &'a str,
    /// One for each platform, and at least one.
    built: &'a [Built],
    /// By which the client knows the output.
    index: usize,
}

/// Exports to all that the client asked for.
pub async fn all(
    face: &Arc<Face>,
    progress: &Progress,
    session: &str,
    exports: &Exports,
    built: &[Built],
) -> Result<Answer, BuildError> {
    let Exports { outputs, caches } = exports;
    exports.check_platforms(built.len())?;
    let mut answer = Answer::new();
    for (index, output) in outputs.iter().enumerate() {
        let export = Export { face, progress, session, built, index };
        let name = if matches!(output, Output::Image { .. }) { "exporting to image" } else { "exporting to client" };
        answer.extend(export.step(name, export.output(output)).await?);
    }
    for (number, cache) in caches.iter().enumerate().filter(|(_, cache)| cache.place != CachePlace::Inline) {
        let export = Export { face, progress, session, built, index: outputs.len() + number };
        let name = if matches!(cache.place, CachePlace::Folder(_)) {
            "exporting cache to client directory"
        } else {
            "exporting cache to registry"
        };
        match export.step(name, export.cache(cache)).await {
            Err(error) if cache.ignores_error => export.warn(format!("the cache is not exported: {error}")),
            exported => answer.extend(exported?),
        }
    }
    Ok(answer)
}

impl Export<'_> {
    fn id(&self) -> StepId {
        FIRST_STEP + StepId::try_from(self.index).unwrap_or_default()
    }

    async fn step(
        &self,
        name: &str,
        work: impl Future<Output = Result<Answer, BuildError>>,
    ) -> Result<Answer, BuildError> {
        let step = BuildStep { id: self.id(), name: name.into(), started: Some(now()), ..BuildStep::default() };
        self.progress.add(BuildEvent::Step(step.clone()));
        let result = work.await;
        let error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        self.progress.add(BuildEvent::Step(BuildStep { completed: Some(now()), error, ..step }));
        result
    }

    #[boxed]
    async fn output(&self, output: &Output) -> Result<Answer, BuildError> {
        let builder = &self.face.builder;
        let first = &self.built[0];
        match output {
            Output::Image { names, format, stores, push } => {
                return self.image(names, format, *stores, push.as_ref()).await;
            }
            Output::Layout { names, format, is_archive } => return self.layout(names, format, *is_archive).await,
            Output::Directory => send::directory(self.face, self.session, self.index, first).await?,
            Output::Archive => {
                send::archive(self.face, self.session, self.index, builder.read_files(first).await?).await?
            }
            Output::Nothing => {}
        }
        Ok(Answer::new())
    }

    async fn layout(&self, names: &[String], format: &ImageFormat, is_archive: bool) -> Result<Answer, BuildError> {
        let archive = self.face.builder.save_image(self.built, names, format).await?;
        let mut answer = match self.built {
            [only] => identify(&only.id, &only.id, names),
            _ => Answer::from([("image.name".into(), names.join(","))]),
        };
        if is_archive {
            send::archive(self.face, self.session, self.index, archive).await?;
        } else {
            let image = content::write_image(self.face, self.session, "export", archive).await?;
            answer.entry("containerimage.digest".into()).or_insert(image["digest"].as_str().unwrap_or_default().into());
            answer.insert("containerimage.descriptor".into(), BASE64_STANDARD.encode(image.to_string()));
        }
        Ok(answer)
    }

    async fn image(
        &self,
        names: &[String],
        format: &ImageFormat,
        stores: bool,
        push: Option<&Push>,
    ) -> Result<Answer, BuildError> {
        let mut answer = Answer::from([("image.name".into(), names.join(","))]);
        let mut names = names.to_vec();
        if let Some(built) = if stores { self.to_store(&names, push.is_some())? } else { None } {
            let image = self.face.builder.store_image(built, &names, format).await?;
            self.done(format!("writing image {}", image.id));
            image.names.iter().for_each(|name| self.done(format!("naming to {name}")));
            answer = identify(&image.id, &image.id, &image.names);
            names = image.names;
        }
        let Some(Push { is_insecure, is_canonical }) = push else { return Ok(answer) };
        let mut digest = String::new();
        for name in &names {
            digest = self.push(self.built, name, *is_insecure, format).await?;
        }
        if *is_canonical {
            answer.insert(
                "image.name".into(),
                names.iter().map(|name| format!("{name}@{digest}")).collect::<Vec<_>>().join(","),
            );
        }
        answer.insert("containerimage.digest".into(), digest);
        Ok(answer)
    }

    /// The node's store holds one platform under a name.
    fn to_store(&self, names: &[String], is_pushed: bool) -> Result<Option<&Built>, BuildError> {
        if let [only] = self.built {
            return Ok(Some(only));
        }
        if is_pushed || names.is_empty() {
            return Ok(None);
        }
        let own = self.face.builder.platforms().into_iter().next().unwrap_or_default();
        let Some(built) = self.built.iter().find(|built| own.starts_with(&built.platform)) else {
            let text = format!(
                "the node's store holds one platform, and none of these is its own, {own}: use --push or --output type=oci"
            );
            return Err(BuildError::new(BuildErrorKind::Unsupported, text));
        };
        self.warn(format!(
            "only the image for {own} is stored on the node: use --push or --output type=oci for all platforms"
        ));
        Ok(Some(built))
    }

    async fn cache(&self, cache: &CacheOutput) -> Result<Answer, BuildError> {
        let CacheOutput { place, every_stage, format, ignores_error: _ } = cache;
        let image = [self.face.builder.cache_image(self.built, *every_stage)?];
        match place {
            CachePlace::Inline => Ok(Answer::new()),
            CachePlace::Registry { name, is_insecure } => {
                self.push(&image, name, *is_insecure, format).await.map(|_| Answer::new())
            }
            CachePlace::Folder(folder) => {
                let archive = self.face.builder.save_image(&image, &[], format).await?;
                let written =
                    content::write_image(self.face, self.session, &format!("local:{folder}"), archive).await?;
                // The client lists it in the folder's index.
                Ok(Answer::from([("cache.manifest".into(), written.to_string())]))
            }
            CachePlace::Unsupported(text) => Err(BuildError::new(BuildErrorKind::Unsupported, text)),
        }
    }

    /// Pushes images; returns the digest that the registry has for the name.
    async fn push(
        &self,
        built: &[Built],
        name: &str,
        is_insecure: bool,
        format: &ImageFormat,
    ) -> Result<String, BuildError> {
        let (host, _) = split_registry(name);
        let auth = Client { face: self.face.clone(), session: self.session.into() }.credentials(host).await?;
        let mut steps =
            self.face.builder.push_image(built, PushTarget { name: name.into(), auth, is_insecure }, format).await?;
        let mut digest = String::new();
        while let Some(step) = steps.next().await {
            match step? {
                PushProgress::Pushed(pushed) => digest = pushed.digest,
                PushProgress::Step(step) => {
                    let Some(ByteProgress { done: current, total }) = step.bytes else { continue };
                    let completed = (current == total).then(now);
                    let name = format!("pushing layer {}", step.id);
                    self.report(Part { name, current, total, started: Some(now()), completed, ..Part::default() });
                }
            }
        }
        self.done(format!("pushing manifest for {name}@{digest}"));
        Ok(digest)
    }

    fn done(&self, name: String) {
        self.report(Part { name, started: Some(now()), completed: Some(now()), ..Part::default() });
    }

    fn report(&self, part: Part) {
        self.progress.add(BuildEvent::Progress(Part { step: self.id(), ..part }));
    }

    fn warn(&self, text: String) {
        self.progress.add(BuildEvent::Warning(Warning { step: self.id(), text, ..Warning::default() }));
    }
}

/// Compose writes the digest into a label, and creates containers again when the image has another id.
fn identify(digest: &str, id: &str, names: &[String]) -> BTreeMap<String, String> {
    BTreeMap::from([
        ("containerimage.digest".into(), digest.into()),
        ("containerimage.config.digest".into(), id.into()),
        ("image.name".into(), names.join(",")),
    ])
}

fn now() -> Timestamp {
    SystemTime::now().into()
}
