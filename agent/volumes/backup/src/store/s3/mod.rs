//! A repository in a bucket of S3.
//!
//! The client always has keys, since it would ask a cloud's metadata service otherwise, and reads no `AWS_*` variable.

mod failure;
mod transport;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use backon::Retryable;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::{HttpConnector, ReqwestConnector};
use object_store::path::Path;
use object_store::{Certificate, ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use skep_io::backoff::Backoff;
use skep_mirror::tree::shown;
use skep_proto::model::backup::BUCKET_IN_HOST;
use skep_proto::model::repository::Bucket;
use tokio::runtime::{self, Runtime};

use self::failure::{Failure, refusal, root_cause};
use super::{Kind, Listed, MAX_FILE, Name, Patience, Store, too_large};
use crate::Error;
use crate::error::printable;
use crate::format::Id;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For one request. Four packs at once then need 0.3 Mbit/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Between two attempts.
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// What Amazon and MinIO answer to an upload without a checksum into a bucket with a default retention.
const NO_CHECKSUM: [&str; 2] = ["InvalidRequest", "MissingContentMD5"];

pub struct S3 {
    client: AmazonS3,
    /// A bucket with Object Lock needs a checksum of each upload, which some other servers refuse.
    with_checksums: AmazonS3,
    needs_checksums: AtomicBool,
    /// From the first answer until an outage has lasted too long. The clean-up of a failed job then does not wait again.
    is_waited_for: AtomicBool,
    bucket: Bucket,
    prefix: Path,
    patience: Patience,
    runtime: Runtime,
}

impl S3 {
    pub fn new(bucket: &Bucket, repository: &str, patience: Patience) -> Result<Self, Error> {
        Self::over(Arc::new(ReqwestConnector::default()), bucket, repository, patience)
    }

    pub fn over(
        network: Arc<dyn HttpConnector>,
        bucket: &Bucket,
        repository: &str,
        patience: Patience,
    ) -> Result<Self, Error> {
        check(bucket)?;
        skep_io::tls::install_provider();
        let mut options = ClientOptions::new()
            .with_allow_http(true)
            .with_connect_timeout(CONNECT_TIMEOUT)
            .with_timeout(TRANSFER_TIMEOUT);
        if !bucket.certificates.trim().is_empty() {
            let certificates = Certificate::from_pem_bundle(bucket.certificates.as_bytes()).unwrap_or_default();
            if certificates.is_empty() {
                return Err(Error::invalid("certificates of the backup target", "give them in the format PEM"));
            }
            options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
        }
        let mut builder = AmazonS3Builder::new()
            .with_client_options(options)
            .with_access_key_id(&bucket.access_key)
            .with_secret_access_key(&bucket.secret_key.0)
            .with_bucket_name(&bucket.name)
            .with_region(if bucket.region.is_empty() { "us-east-1" } else { &bucket.region })
            // Not every server has that call.
            .with_disable_bulk_delete(true)
            .with_http_connector(transport::Connector(network))
            // `request` repeats them.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        if !bucket.endpoint.is_empty() {
            builder = builder.with_virtual_hosted_style_request(bucket.endpoint.contains(BUCKET_IN_HOST));
            builder = builder.with_endpoint(endpoint(bucket));
        }
        let invalid = |error| Error::invalid("backup target", printable(&root_cause(&error)));
        let build = |builder: AmazonS3Builder| builder.build().map_err(invalid);
        let client = build(builder.clone())?;
        let with_checksums = build(builder.with_checksum_algorithm(Checksum::SHA256))?;
        let prefix = Path::parse(format!("{}/{repository}", bucket.prefix))
            .map_err(|_| Error::invalid("prefix of the backup target", shown(bucket.prefix.as_bytes())))?;
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(Error::worker)?;
        Ok(Self {
            client,
            with_checksums,
            needs_checksums: AtomicBool::new(false),
            is_waited_for: AtomicBool::new(false),
            bucket: bucket.clone(),
            prefix,
            patience,
            runtime,
        })
    }

    fn path(&self, below: &str) -> Path {
        self.prefix.parts().chain(below.split('/').map(Into::into)).collect()
    }

    /// Repeats a request while it fails temporarily, for as long as the job has patience.
    fn request<T>(&self, kind: Kind, call: impl AsyncFn() -> object_store::Result<T>) -> Result<T, Failure> {
        let is_small = matches!(kind, Kind::Config | Kind::Probe | Kind::Lock);
        let limit = if is_small { self.patience.request } else { 2 * TRANSFER_TIMEOUT };
        let waits = self.is_waited_for.load(Relaxed) && self.patience.waits_for(kind);
        let patience = if waits { self.patience.outage } else { self.patience.brief };
        let attempt = || async {
            let answer = tokio::time::timeout(limit, call()).await.map_err(|_| Failure::silence(limit))?;
            answer.map_err(|error| Failure::of(&error, &self.bucket))
        };
        // The time that a transfer took before it failed does not count.
        let mut failing_since = is_small.then(Instant::now);
        let repeated = attempt.retry(Backoff::new(self.patience.first_pause, LONGEST_PAUSE)).when(|failure| {
            failure.is_temporary() && failing_since.get_or_insert_with(Instant::now).elapsed() < patience
        });
        let result = self.runtime.block_on(repeated);
        let has_answered = !result.as_ref().is_err_and(Failure::is_temporary);
        if has_answered || waits {
            self.is_waited_for.store(has_answered, Relaxed);
        }
        result
    }

    /// To a request that needs no object, only a server that is no S3 answers "not found".
    fn error(&self, failure: Failure) -> Error {
        match failure {
            Failure::Missing | Failure::BeyondEnd => Error::NoBucket { bucket: shown(self.bucket.name.as_bytes()) },
            Failure::Permanent(error) | Failure::Temporary(error) => error,
        }
    }
}

impl Store for S3 {
    fn get(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let content = self.request(name.kind, async || {
            let answer = self.client.get_opts(&self.path(&name.to_string()), options.clone()).await?;
            if answer.range.end - answer.range.start > MAX_FILE { Ok(None) } else { answer.bytes().await.map(Some) }
        });
        match content {
            Ok(Some(content)) => Ok(Some(content)),
            Ok(None) => Err(too_large(name)),
            Err(Failure::Missing) => Ok(None),
            Err(Failure::BeyondEnd) => Ok(Some(Bytes::new())),
            Err(failure) => Err(self.error(failure)),
        }
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        let path = self.path(&name.to_string());
        let put = async || {
            if !self.needs_checksums.load(Relaxed) {
                match self.client.put(&path, content.clone().into()).await {
                    Err(error) if refusal(&error).is_some_and(|refusal| NO_CHECKSUM.contains(&&*refusal.code)) => {}
                    ended => return ended,
                }
            }
            let stored = self.with_checksums.put(&path, content.clone().into()).await;
            stored.inspect(|_| self.needs_checksums.store(true, Relaxed))
        };
        self.request(name.kind, put).map(drop).map_err(|failure| self.error(failure))
    }

    fn list(&self, kind: Kind) -> Result<Vec<Listed>, Error> {
        let Some(folder) = kind.folder() else { return Ok(Vec::new()) };
        let files = async || {
            let objects = self.client.list(Some(&self.path(folder))).try_filter_map(|object| async move {
                let written_at =
                    jiff::Timestamp::from_millisecond(object.last_modified.timestamp_millis()).unwrap_or_default();
                Ok(object.location.filename().and_then(Id::parse).map(|id| Listed {
                    id,
                    size: object.size,
                    written_at,
                }))
            });
            objects.try_collect().await
        };
        self.request(kind, files).map_err(|failure| self.error(failure))
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        match self.request(name.kind, async || self.client.delete(&self.path(&name.to_string())).await) {
            Ok(()) | Err(Failure::Missing) => Ok(()),
            Err(failure) => Err(self.error(failure)),
        }
    }
}

fn endpoint(bucket: &Bucket) -> String {
    bucket.endpoint.trim_end_matches('/').replace(BUCKET_IN_HOST, &format!("{}.", bucket.name))
}

/// The client panics at a value that does not fit into a URL or a header.
fn check(bucket: &Bucket) -> Result<(), Error> {
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let is_key = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_endpoint = |url: url::Url| {
        matches!(url.scheme(), "http" | "https")
            && (url.username(), url.password(), url.query(), url.fragment()) == ("", None, None, None)
            && is_key(&bucket.endpoint)
    };
    let reason = if bucket.name.is_empty() || !is_word(&bucket.name) || !is_word(&bucket.region) {
        "the names of its bucket and region may have only letters, digits, dots, hyphens and underscores"
    } else if !is_key(&bucket.access_key) || bucket.secret_key.0.is_empty() {
        "it needs an access key without spaces, and a secret key"
    } else if !bucket.endpoint.is_empty() && !url::Url::parse(&endpoint(bucket)).is_ok_and(is_endpoint) {
        "its endpoint must be a URL like https://s3.example.com, without a user or a query"
    } else {
        return Ok(());
    };
    Err(Error::invalid("backup target", reason))
}
