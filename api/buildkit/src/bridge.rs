//! The service by which the client, playing the frontend, asks for the build of a Dockerfile.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use skep_backend::build::{BuildError, BuildEvents, BuildRequest, Built, Question};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::builds::Build;
use crate::options::Options;
use crate::progress::digest;
use crate::wire::{
    BridgeSolveRequest, BridgeSolveResponse, Cap, Definition, EvaluateRequest, EvaluateResponse, FrontendResult,
    InputsRequest, InputsResponse, LlbBridge, Op, OpInput, OpMetadata, PingRequest, PongResponse, Ref, ReturnRequest,
    ReturnResponse, SolveRequest, SourceOp, StatusResponse, VertexWarning, WarnRequest, WarnResponse, frontend_result,
};
use crate::{Face, control, error, platforms};

/// Abilities by the names that clients look for. A client refuses to build if one that it needs is missing.
const FRONTEND: &[&str] = &[
    "solve.base",
    "resolveimage",
    "readfile",
    "return",
    "returnmap",
    "readdir",
    "statfile",
    "importcaches",
    "proto.refarray",
    "reference.output",
    "frontend.inputs",
    "frontend.caps",
    "gateway.solve.metadata",
    "gateway.evaluate",
    "gateway.warnings",
];
/// The same for build graphs, which clients send only to look for policies of a repository.
const GRAPHS: &[&str] = &[
    "source.image",
    "source.local",
    "source.git",
    "source.git.fullurl",
    "source.git.subdir",
    "source.git.keepgitdir",
    "source.git.httpauth",
    "source.git.knownsshhosts",
    "source.git.mountsshsock",
    "source.git.checksum",
    "source.git.skipsubmodules",
    "source.http",
    "source.http.auth",
    "source.http.checksum",
    "source.http.header",
    "source.http.perm",
    "file.base",
    "exec.meta.base",
    "constraints",
    "platform",
    "meta.description",
    "exporter.multiple",
    "exporter.image.annotations",
    "gc.freespacefilter",
    // skep has neither. A client that is not told so would leave them out without a word, and they could not be refused.
    "cache.gha",
    "cache.s3",
];
/// Begins the identifier of a source that is a result of this node.
const RESULT: &str = "skep-result://";

pub struct Service(pub Arc<Face>);

impl Service {
    async fn build(&self, metadata: &MetadataMap) -> Result<(Arc<Build>, SolveRequest), Status> {
        let id = metadata.get("buildkit-controlapi-buildid").and_then(|id| id.to_str().ok());
        self.0.builds.started(id.ok_or_else(|| Status::invalid_argument("the call names no build"))?).await
    }

    /// Builds, and reports the progress until the build of the client ends.
    async fn run(&self, build: &Arc<Build>, request: BuildRequest, platforms: &[String]) -> Result<Vec<Built>, Status> {
        let all = async {
            if platforms.len() < 2 {
                let reported = build.clone();
                let events = BuildEvents::new(move |event| reported.progress.add(event));
                return Ok::<_, BuildError>(vec![self.0.builder.build(request, events).await?]);
            }
            let mut all = Vec::new();
            for (number, platform) in platforms.iter().enumerate() {
                let request = BuildRequest { platform: Some(platform.clone()), ..request.clone() };
                all.push(self.0.builder.build(request, platforms::events(build, number, platform)).await?);
            }
            Ok(all)
        };
        let built = tokio::select! {
            built = all => built,
            () = build.ended.cancelled() => return Err(Status::cancelled("the client ended the build")),
        };
        built.map_err(|failure| error::to_status(&failure))
    }

    async fn describe(&self, request: BuildRequest, question: &str) -> Result<FrontendResult, Status> {
        let question = match question {
            "frontend.lint" => Question::Lint,
            "frontend.targets" => Question::Targets,
            "frontend.outline" => Question::Outline,
            other => return Err(Status::unimplemented(format!("unsupported request {other}"))),
        };
        let answer = self.0.builder.describe(request, question).await.map_err(|failure| error::to_status(&failure))?;
        let metadata = BTreeMap::from([
            ("result.json".into(), answer.json.into()),
            ("result.txt".into(), answer.text.into()),
            ("result.statuscode".into(), answer.status.to_string().into()),
            ("version".into(), "1.0.0".into()),
        ]);
        Ok(FrontendResult { result: None, metadata })
    }
}

#[tonic::async_trait]
impl LlbBridge for Service {
    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PongResponse>, Status> {
        self.build(request.metadata()).await?;
        let caps = |names: &[&str]| names.iter().map(|name| Cap { id: (*name).into(), enabled: true }).collect();
        Ok(Response::new(PongResponse {
            frontend_caps: caps(FRONTEND),
            llb_caps: caps(GRAPHS),
            workers: vec![control::worker(&*self.0.builder).await],
        }))
    }

    async fn solve(&self, request: Request<BridgeSolveRequest>) -> Result<Response<BridgeSolveResponse>, Status> {
        let (build, started) = self.build(request.metadata()).await?;
        let request = request.into_inner();
        if request.definition.is_some() {
            // buildx looks for a policy in the repository before it builds from a URL. These words let it continue.
            return Err(Status::not_found("policy not found"));
        }
        // `gateway.v0` names the image of a frontend, which the builder checks like `# syntax=`.
        if !matches!(request.frontend.as_str(), "dockerfile.v0" | "gateway.v0") {
            return Err(Status::unknown(format!(
                "the frontend {} is not supported: skep builds Dockerfiles",
                request.frontend
            )));
        }
        let mut inputs = BTreeMap::new();
        for (name, definition) in &request.inputs {
            inputs.insert(name.clone(), self.0.builds.result(&result_of(definition)?)?);
        }
        let refuse = |failure: BuildError| error::to_status(&failure);
        let options = Options::read(&request).map_err(refuse)?;
        let platforms = options.platforms.clone();
        let question = options.question.clone();
        let request = options.into_request(&self.0, &started, &inputs).await.map_err(refuse)?;
        if !question.is_empty() {
            let result = Some(self.describe(request, &question).await?);
            return Ok(Response::new(BridgeSolveResponse { result, ..BridgeSolveResponse::default() }));
        }
        let built = self.run(&build, request, &platforms).await?;
        let metadata =
            built.iter().take(1).map(|built| ("containerimage.config".into(), built.config.clone())).collect();
        let id = self.0.builds.keep(built);
        let result = frontend_result::Result::Ref(Ref { def: Some(definition(&id)), id });
        let result = Some(FrontendResult { result: Some(result), metadata });
        Ok(Response::new(BridgeSolveResponse { result, ..BridgeSolveResponse::default() }))
    }

    async fn r#return(&self, request: Request<ReturnRequest>) -> Result<Response<ReturnResponse>, Status> {
        let (build, _) = self.build(request.metadata()).await?;
        build.returned.send_replace(Some(request.into_inner()));
        Ok(Response::new(Default::default()))
    }

    async fn inputs(&self, request: Request<InputsRequest>) -> Result<Response<InputsResponse>, Status> {
        let (_, started) = self.build(request.metadata()).await?;
        Ok(Response::new(InputsResponse { definitions: started.frontend_inputs }))
    }

    /// Results are complete when `solve` answers.
    async fn evaluate(&self, request: Request<EvaluateRequest>) -> Result<Response<EvaluateResponse>, Status> {
        self.0.builds.result(&request.into_inner().r#ref)?;
        Ok(Response::new(Default::default()))
    }

    async fn warn(&self, request: Request<WarnRequest>) -> Result<Response<WarnResponse>, Status> {
        let (build, _) = self.build(request.metadata()).await?;
        let WarnRequest { digest, level, short, detail, url, info, ranges } = request.into_inner();
        let warning = VertexWarning { vertex: digest, level, short, detail, url, info, ranges };
        build.progress.push(StatusResponse { warnings: vec![warning], ..StatusResponse::default() });
        Ok(Response::new(Default::default()))
    }
}

/// A build graph that names a result. Clients parse it and send it as an input of another build (`target:x` of bake).
fn definition(name: &str) -> Definition {
    let source = SourceOp { identifier: format!("{RESULT}{name}"), ..SourceOp::default() };
    let source = Op { source: Some(source), ..Op::default() }.encode_to_vec();
    // The last operation of a graph is its result.
    let last = Op { inputs: vec![OpInput { digest: digest(&source), index: 0 }], ..Op::default() }.encode_to_vec();
    let metadata = [&source, &last].map(|op| (digest(op), OpMetadata::default())).into();
    Definition { def: vec![source.into(), last.into()], metadata }
}

fn result_of(definition: &Definition) -> Result<String, Status> {
    let operations = definition.def.iter().filter_map(|op| Op::decode(op.clone()).ok());
    let mut sources = operations.filter_map(|op| op.source);
    let name = sources.find_map(|source| source.identifier.strip_prefix(RESULT).map(str::to_owned));
    name.ok_or_else(|| Status::unknown("an input of the build is no result of this daemon"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_is_found_in_the_graph_that_clients_pass_on() {
        assert_eq!(result_of(&definition("abc")).unwrap(), "abc");
        assert!(result_of(&Definition::default()).is_err());
        assert!(result_of(&Definition { def: vec![vec![0xff; 9].into()], ..Definition::default() }).is_err());
    }
}
