//! Builds that are one request: `POST /build` with a session. Docker CLIs 18.09 to 20.10 build this way with
//! `DOCKER_BUILDKIT=1`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use prost::Message;
use skep_backend::build::{
    BuildClient, BuildError, BuildErrorKind, BuildEvents, BuildRequest, ClientFiles, StoredImage,
};

use crate::builds::Build;
use crate::client::Client;
use crate::outputs::Exports;
use crate::receive::SessionFiles;
use crate::wire::{Exporter, SolveRequest};
use crate::{Face, export};

/// An option `--output` of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub kind: String,
    pub attributes: BTreeMap<String, String>,
}

/// A build by the id of its session. Dropping it closes the session, also one that connects a little later: these
/// clients end only when the daemon has closed it, after a failure, too.
pub struct SessionBuild {
    face: Arc<Face>,
    session: String,
    build: Arc<Build>,
}

impl SessionBuild {
    pub(crate) fn new(face: Arc<Face>, session: String) -> Self {
        let build = face.builds.get(&session);
        Self { face, session, build }
    }

    /// A folder of the client: `context` or `dockerfile`.
    pub fn folder(&self, name: &str) -> Arc<dyn ClientFiles> {
        Arc::new(SessionFiles { face: self.face.clone(), session: self.session.clone(), folder: name.into() })
    }

    pub fn client(&self) -> Arc<dyn BuildClient> {
        Arc::new(Client { face: self.face.clone(), session: self.session.clone() })
    }

    /// The progress, in encoded messages `StatusResponse`. Ends after [`Self::run`].
    pub fn progress(&self) -> BoxStream<'static, Bytes> {
        self.build.clone().messages().map(|message| message.encode_to_vec().into()).boxed()
    }

    /// Builds and exports. Without outputs the result becomes an image of the node with these names.
    pub async fn run(
        &self,
        request: BuildRequest,
        names: &[String],
        outputs: Vec<Output>,
    ) -> Result<StoredImage, BuildError> {
        let result = self.export(request, names, outputs).await;
        self.build.progress.end();
        result
    }

    async fn export(
        &self,
        request: BuildRequest,
        names: &[String],
        outputs: Vec<Output>,
    ) -> Result<StoredImage, BuildError> {
        if outputs.len() > 1 {
            let text = "this client has one output for a build: use docker buildx build for several";
            return Err(BuildError::new(BuildErrorKind::Unsupported, text));
        }
        let names = BTreeMap::from([("name".to_owned(), names.join(","))]);
        let mut exporters: Vec<Exporter> =
            outputs.into_iter().map(|output| Exporter { r#type: output.kind, attrs: output.attributes }).collect();
        if exporters.is_empty() {
            exporters.push(Exporter { r#type: "moby".into(), attrs: names });
        }
        let frontend_attrs =
            request.args.iter().map(|(name, value)| (format!("build-arg:{name}"), value.clone())).collect();
        let exports = Exports::read(&SolveRequest { exporters, frontend_attrs, ..SolveRequest::default() })?;
        let reported = self.build.clone();
        let events = BuildEvents::new(move |event| reported.progress.add(event));
        let built = self.face.builder.build(request, events).await?;
        let answer = export::all(&self.face, &self.build.progress, &self.session, &exports, &[built]).await?;
        let id = answer.get("containerimage.config.digest").cloned().unwrap_or_default();
        Ok(StoredImage { id, names: Vec::new() })
    }
}

impl Drop for SessionBuild {
    fn drop(&mut self) {
        self.face.builds.end(self.session.clone());
        let face = self.face.clone();
        let session = std::mem::take(&mut self.session);
        skep_io::task::spawn(async move {
            if let Ok(open) = face.sessions.get(&session).await {
                open.close();
            }
        });
    }
}
