//! The service by which clients start a build and follow it.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::{Stream, StreamExt, stream};
use hyper_util::rt::TokioIo;
use skep_backend::build::{Builder, CacheRecord, PruneCache};
use skep_proto::model::Timestamp;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::outputs::Exports;
use crate::upgrade::offer;
use crate::wire::{
    BuildkitVersion, Chunk, Control, DiskUsageRequest, DiskUsageResponse, HistoryEvent, HistoryRecord, HistoryRequest,
    InfoRequest, InfoResponse, ListWorkersRequest, ListWorkersResponse, Platform, PruneRequest, SolveRequest,
    SolveResponse, StatusRequest, StatusResponse, UpdateHistoryRequest, UpdateHistoryResponse, UsageRecord, Worker,
    frontend_result,
};
use crate::{Face, error, export};

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Size of reads from a session inside this connection, in bytes.
const READ_SIZE: usize = 32 << 10;

pub struct Service(pub Arc<Face>);

/// Ends the build when `Solve` ends, also when its client is gone and the call is dropped.
struct Running {
    face: Arc<Face>,
    request: SolveRequest,
    result: Option<Result<SolveResponse, Status>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let builds = &self.face.builds;
        let id = &self.request.r#ref;
        // Clients also ask internal questions by builds of their own.
        if !self.request.internal {
            builds.history.add(&builds.get(id), &self.request, self.result.as_ref());
        }
        builds.end(id.clone());
    }
}

impl Service {
    async fn build(&self, request: &SolveRequest) -> Result<SolveResponse, Status> {
        let build = self.0.builds.get(&request.r#ref);
        if !request.frontend.is_empty() || request.definition.is_some() {
            return Err(Status::unimplemented(
                "only builds of docker buildx and Compose are supported, no build graphs",
            ));
        }
        build.request.send_replace(Some(request.clone()));
        let mut returned = build.returned.subscribe();
        let returned = returned.wait_for(Option::is_some).await.ok().and_then(|returned| returned.clone());
        let Some(returned) = returned else { return Err(Status::cancelled("the client returned no result")) };
        if let Some(failure) = returned.error {
            return Err(error::returned(&failure));
        }
        if request.internal {
            return Ok(SolveResponse::default());
        }
        let result = returned.result.and_then(|result| result.result);
        let Some(frontend_result::Result::Ref(result)) = result else {
            return Ok(SolveResponse::default());
        };
        if result.id.is_empty() {
            return Ok(SolveResponse::default());
        }
        let built = self.0.builds.result(&result.id)?;
        let exported =
            async { export::all(&self.0, &build.progress, &request.session, &Exports::read(request)?, &built).await };
        let exported = exported.await;
        let exporter_response = exported.map_err(|failure| error::to_status(&failure))?;
        Ok(SolveResponse { exporter_response })
    }
}

#[tonic::async_trait]
impl Control for Service {
    /// Stays open for the whole build: the client asks the bridge to build, returns its result, and it is exported here.
    async fn solve(&self, request: Request<SolveRequest>) -> Result<Response<SolveResponse>, Status> {
        let mut running = Running { face: self.0.clone(), request: request.into_inner(), result: None };
        let result = self.build(&running.request).await;
        running.result = Some(result.clone());
        result.map(Response::new)
    }

    type StatusStream = Answers<StatusResponse>;

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<Self::StatusStream>, Status> {
        let build = self.0.builds.watched(&request.into_inner().r#ref);
        Ok(Response::new(build.messages().map(Ok).boxed()))
    }

    type SessionStream = Answers<Chunk>;

    /// A session inside this connection. `buildx bake` opens one for a folder that several targets share.
    async fn session(&self, request: Request<Streaming<Chunk>>) -> Result<Response<Self::SessionStream>, Status> {
        let offer = offer(&request.metadata().clone().into_headers());
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        let (mut reader, mut writer) = tokio::io::split(theirs);
        let mut chunks = request.into_inner();
        skep_io::task::spawn(async move {
            while let Some(Ok(chunk)) = chunks.next().await {
                if writer.write_all(&chunk.data).await.is_err() {
                    return;
                }
            }
            // The client is gone; an error means that so is the session.
            let _ = writer.shutdown().await;
        });
        let (sender, answers) = mpsc::channel(16);
        skep_io::task::spawn(async move {
            let mut buffer = vec![0; READ_SIZE];
            while let Ok(read @ 1..) = reader.read(&mut buffer).await {
                if sender.send(Ok(Chunk { data: buffer[..read].to_vec().into() })).await.is_err() {
                    return;
                }
            }
        });
        let face = self.0.clone();
        skep_io::task::spawn(async move { face.sessions.serve(offer, TokioIo::new(ours)).await });
        Ok(Response::new(ReceiverStream::new(answers).boxed()))
    }

    async fn list_workers(&self, _: Request<ListWorkersRequest>) -> Result<Response<ListWorkersResponse>, Status> {
        Ok(Response::new(ListWorkersResponse { record: vec![worker(&*self.0.builder).await] }))
    }

    async fn info(&self, _: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
        Ok(Response::new(InfoResponse { version: worker(&*self.0.builder).await.version }))
    }

    async fn disk_usage(&self, request: Request<DiskUsageRequest>) -> Result<Response<DiskUsageResponse>, Status> {
        let wanted = filters(&request.into_inner().filter);
        if let Some(other) = wanted.keys().find(|key| !matches!(key.as_str(), "id" | "type")) {
            return Err(Status::unknown(format!("invalid filter '{other}': use id or type")));
        }
        let mut records = self.0.builder.cache().await.map_err(|failure| error::to_status(&failure))?;
        let is_wanted = |key: &str, value: &str| wanted.get(key).is_none_or(|all| all.iter().any(|one| one == value));
        records.retain(|record| is_wanted("id", &record.id) && is_wanted("type", record.kind));
        Ok(Response::new(DiskUsageResponse { record: records.into_iter().map(usage).collect() }))
    }

    type PruneStream = Answers<UsageRecord>;

    async fn prune(&self, request: Request<PruneRequest>) -> Result<Response<Self::PruneStream>, Status> {
        let PruneRequest { filter, all, keep_duration, reserved_space, max_used_space, min_free_space } =
            request.into_inner();
        let options = PruneCache {
            all,
            unused_for: u64::try_from(keep_duration).ok().filter(|ns| *ns > 0).map(Duration::from_nanos),
            keep: u64::try_from(reserved_space).unwrap_or_default(),
            max_used: u64::try_from(max_used_space).unwrap_or_default(),
            min_free: u64::try_from(min_free_space).unwrap_or_default(),
            filters: filters(&filter),
        };
        let removed = self.0.builder.prune_cache(options).await.map_err(|failure| error::to_status(&failure))?;
        Ok(Response::new(stream::iter(removed.into_iter().map(|record| Ok(usage(record)))).boxed()))
    }

    type ListenBuildHistoryStream = Answers<HistoryEvent>;

    async fn listen_build_history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<Self::ListenBuildHistoryStream>, Status> {
        let HistoryRequest { active_only, r#ref, early_exit, limit, .. } = request.into_inner();
        if !early_exit {
            return Err(Status::unimplemented("following the history of builds is not supported: list it again"));
        }
        let builds = &self.0.builds;
        let past = if active_only { Vec::new() } else { builds.history.list() };
        let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        // Clients apply their filters themselves, too.
        let records =
            builds.active().into_iter().chain(past).filter(|record| r#ref.is_empty() || record.r#ref == r#ref);
        let event =
            |record: HistoryRecord| HistoryEvent { r#type: record.completed_at.is_some().into(), record: Some(record) };
        let events: Vec<_> = records.take(limit).map(|record| Ok(event(record))).collect();
        let mut response = Response::new(stream::iter(events).boxed());
        let now = prost_types::Timestamp::from(SystemTime::now()).to_string();
        response
            .metadata_mut()
            .insert("buildkit-current-timestamp", now.parse().map_err(|_| Status::internal("time"))?);
        Ok(response)
    }

    async fn update_build_history(
        &self,
        request: Request<UpdateHistoryRequest>,
    ) -> Result<Response<UpdateHistoryResponse>, Status> {
        let request = request.into_inner();
        if request.pinned {
            return Err(Status::unimplemented("pinning a build in the history is not supported"));
        }
        if request.delete {
            self.0.builds.history.remove(&request.r#ref);
        }
        Ok(Response::new(UpdateHistoryResponse {}))
    }
}

/// `type==regular` and the like. Clients also send an empty one.
fn filters(given: &[String]) -> BTreeMap<String, Vec<String>> {
    let mut filters = BTreeMap::<String, Vec<String>>::new();
    for filter in given.iter().filter(|filter| !filter.is_empty()) {
        let (key, value) = filter.split_once("==").or_else(|| filter.split_once('=')).unwrap_or((filter, ""));
        filters.entry(key.into()).or_default().push(value.into());
    }
    filters
}

fn usage(record: CacheRecord) -> UsageRecord {
    let time = |at: Timestamp| prost_types::Timestamp::from(std::time::UNIX_EPOCH + Duration::from_millis(at.0));
    UsageRecord {
        id: record.id,
        mutable: false,
        in_use: record.in_use,
        size: i64::try_from(record.size).unwrap_or(i64::MAX),
        created_at: Some(time(record.created)),
        last_used_at: record.last_used.map(time),
        usage_count: i64::try_from(record.uses).unwrap_or(i64::MAX),
        description: record.description,
        record_type: record.kind.into(),
        shared: record.shared,
        parents: record.parents,
    }
}

/// What clients decide by. With the label of a snapshotter, which dockerd has with containerd's image store, they let the
/// daemon push images, write archives and export the cache.
pub async fn worker(builder: &dyn Builder) -> Worker {
    let platform = |text: String| {
        let mut parts = text.split('/').map(str::to_owned);
        let mut next = || parts.next().unwrap_or_default();
        Platform { os: next(), architecture: next(), variant: next(), ..Platform::default() }
    };
    let gateway = builder.host_gateway().await;
    let gateway =
        gateway.map(|address| ("org.mobyproject.buildkit.worker.moby.host-gateway-ip".into(), address.to_string()));
    Worker {
        id: "skep".into(),
        labels: gateway
            .into_iter()
            .chain([("org.mobyproject.buildkit.worker.snapshotter".into(), "overlayfs".into())])
            .collect(),
        platforms: builder.platforms().into_iter().map(platform).collect(),
        gc_policy: Vec::new(),
        version: Some(BuildkitVersion {
            package: "skep".into(),
            version: concat!("v", env!("CARGO_PKG_VERSION")).into(),
            ..BuildkitVersion::default()
        }),
    }
}
