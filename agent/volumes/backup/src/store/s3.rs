//! A repository in a bucket of S3.
//!
//! The client always has keys, since it would ask a cloud's metadata service otherwise, and reads no `AWS_*` variable.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{Certificate, ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use skep_mirror::tree::shown;
use skep_proto::model::repository::Bucket;
use tokio::runtime::{self, Runtime};

use super::{Kind, MAX_FILE, Name, Store, too_large};
use crate::Error;
use crate::error::printable;
use crate::format::Id;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For one request. Four packs at once then need 0.3 Mbit/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15 * 60);

pub struct S3 {
    client: AmazonS3,
    bucket: String,
    prefix: Path,
    request_timeout: Duration,
    runtime: Runtime,
}

impl S3 {
    pub fn new(bucket: &Bucket, repository: &str, request_timeout: Duration) -> Result<Self, Error> {
        check(bucket)?;
        // It fails if the process has a provider already.
        _ = rustls::crypto::ring::default_provider().install_default();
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
            // Retries end early enough that their cause is reported, and not the time limit.
            .with_retry(RetryConfig { max_retries: 20, retry_timeout: request_timeout / 4, ..RetryConfig::default() });
        if !bucket.endpoint.is_empty() {
            builder = builder.with_endpoint(bucket.endpoint.trim_end_matches('/'));
        }
        let client = builder.build().map_err(|error| Error::invalid("backup target", root_cause(&error)))?;
        let prefix = Path::parse(format!("{}/{repository}", bucket.prefix))
            .map_err(|_| Error::invalid("prefix of the backup target", shown(bucket.prefix.as_bytes())))?;
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(Error::worker)?;
        Ok(Self { client, bucket: shown(bucket.name.as_bytes()), prefix, request_timeout, runtime })
    }

    fn path(&self, below: &str) -> Path {
        self.prefix.parts().chain(below.split('/').map(Into::into)).collect()
    }

    /// `None` if the object does not exist.
    fn wait<T>(&self, kind: Kind, call: impl Future<Output = object_store::Result<T>>) -> Result<Option<T>, Error> {
        // Every job reads the configuration first, so a server that is away is noticed soon.
        let limit =
            if matches!(kind, Kind::Config | Kind::Probe) { self.request_timeout } else { 2 * TRANSFER_TIMEOUT };
        match self.runtime.block_on(async { tokio::time::timeout(limit, call).await }) {
            Err(_) => Err(Error::Unreachable { cause: format!("no answer came within {} s", limit.as_secs()) }),
            Ok(Ok(value)) => Ok(Some(value)),
            Ok(Err(error)) => self.explain(&error).map_or(Ok(None), Err),
        }
    }

    /// Shows only the code of an answer, because its text can repeat the access key and the signature.
    fn explain(&self, error: &object_store::Error) -> Option<Error> {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        let text = error.to_string();
        let between = |start, end| Some(printable(text.split_once(start)?.1.split_once(end)?.0));
        let code = between("<Code>", "</Code>").or_else(|| between("status code: ", ":"));
        let refused = |reason: &str| Error::Refused { reason: reason.into() };
        Some(match (code.as_deref(), error) {
            (Some("NoSuchBucket"), _) => Error::NoBucket { bucket: self.bucket.clone() },
            (_, NotFound { .. }) => return None,
            (Some("RequestTimeTooSkewed"), _) => {
                refused("its clock and that of this node differ; correct the wrong one")
            }
            (Some("AuthorizationHeaderMalformed" | "PermanentRedirect" | "InvalidRegion"), _) => {
                refused("the bucket is in another region; correct the region of the target")
            }
            (Some("XMinioStorageFull" | "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded"), _) => {
                Error::Full { path: format!("bucket {}", self.bucket) }
            }
            (Some(code @ ("AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch")), _)
            | (Some(code), PermissionDenied { .. } | Unauthenticated { .. }) => Error::Denied { code: code.into() },
            (Some(code), _) => refused(&format!("it answered {code}; check its endpoint, and the log of its server")),
            (None, _) => match root_cause(error) {
                cause if cause.contains("certificate") => {
                    Error::invalid("certificate of the backup target", format!("{cause}; give that of its authority"))
                }
                cause => Error::Unreachable { cause },
            },
        })
    }

    /// For requests that need no object, to which only a server that is no S3 answers "not found".
    fn found<T>(&self, answer: Option<T>) -> Result<T, Error> {
        answer.ok_or_else(|| Error::NoBucket { bucket: self.bucket.clone() })
    }
}

impl Store for S3 {
    fn get(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let content = self.wait(name.kind, async {
            let answer = self.client.get_opts(&self.path(&name.to_string()), options).await?;
            if answer.range.end - answer.range.start > MAX_FILE { Ok(None) } else { answer.bytes().await.map(Some) }
        })?;
        content.map(|content| content.ok_or_else(|| too_large(name))).transpose()
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        self.found(self.wait(name.kind, self.client.put(&self.path(&name.to_string()), content.into()))?).map(drop)
    }

    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Error> {
        let Some(folder) = kind.folder() else { return Ok(Vec::new()) };
        let files = self.client.list(Some(&self.path(folder))).try_filter_map(|object| async move {
            Ok(object.location.filename().and_then(Id::parse).map(|id| (id, object.size)))
        });
        self.found(self.wait(kind, files.try_collect())?)
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        self.wait(name.kind, async { self.client.delete(&self.path(&name.to_string())).await }).map(drop)
    }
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
    } else if !bucket.endpoint.is_empty() && !url::Url::parse(&bucket.endpoint).is_ok_and(is_endpoint) {
        "its endpoint must be a URL like https://s3.example.com, without a user or a query"
    } else {
        return Ok(());
    };
    Err(Error::invalid("backup target", reason))
}

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    printable(&error.to_string())
}
