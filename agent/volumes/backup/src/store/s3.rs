//! A repository in a bucket of S3.
//!
//! The client always has keys, since it would ask a cloud's metadata service otherwise, and reads no `AWS_*` variable.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use backon::Retryable;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{Certificate, ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use skep_io::backoff::Backoff;
use skep_mirror::tree::shown;
use skep_proto::model::backup::BUCKET_IN_HOST;
use skep_proto::model::repository::Bucket;
use tokio::runtime::{self, Runtime};

use super::{Kind, Listed, MAX_FILE, Name, Store, too_large};
use crate::Error;
use crate::error::printable;
use crate::format::Id;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For one request. Four packs at once then need 0.3 Mbit/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The errors that S3 tells clients to repeat. The library does so only in the first seconds of a request.
const TEMPORARY: [&str; 5] = ["SlowDown", "RequestTimeout", "InternalError", "ServiceUnavailable", "OperationAborted"];
/// How long a job that has begun waits for its bucket, as restic does.
const OUTAGE: Duration = Duration::from_secs(15 * 60);
/// The first and the longest pause between two attempts.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// What Amazon and MinIO answer to an upload without a checksum into a bucket with a default retention.
const NO_CHECKSUM: [&str; 2] = ["InvalidRequest", "MissingContentMD5"];

pub struct S3 {
    client: AmazonS3,
    /// A bucket with Object Lock needs a checksum of each upload, which some other servers refuse.
    with_checksums: AmazonS3,
    needs_checksums: AtomicBool,
    /// Until then a failure is more likely a wrong endpoint than an outage.
    has_answered: AtomicBool,
    bucket: String,
    prefix: Path,
    request_timeout: Duration,
    runtime: Runtime,
}

impl S3 {
    pub fn new(bucket: &Bucket, repository: &str, request_timeout: Duration) -> Result<Self, Error> {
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
            // Retries end early enough that their cause is reported, and not the time limit.
            .with_retry(RetryConfig { max_retries: 20, retry_timeout: request_timeout / 4, ..RetryConfig::default() });
        if !bucket.endpoint.is_empty() {
            builder = builder.with_virtual_hosted_style_request(bucket.endpoint.contains(BUCKET_IN_HOST));
            builder = builder.with_endpoint(endpoint(bucket));
        }
        let build =
            |builder: AmazonS3Builder| builder.build().map_err(|e| Error::invalid("backup target", root_cause(&e)));
        let client = build(builder.clone())?;
        let with_checksums = build(builder.with_checksum_algorithm(Checksum::SHA256))?;
        let prefix = Path::parse(format!("{}/{repository}", bucket.prefix))
            .map_err(|_| Error::invalid("prefix of the backup target", shown(bucket.prefix.as_bytes())))?;
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(Error::worker)?;
        let bucket = shown(bucket.name.as_bytes());
        let needs_checksums = AtomicBool::new(false);
        Ok(Self {
            client,
            with_checksums,
            needs_checksums,
            has_answered: AtomicBool::new(false),
            bucket,
            prefix,
            request_timeout,
            runtime,
        })
    }

    fn path(&self, below: &str) -> Path {
        self.prefix.parts().chain(below.split('/').map(Into::into)).collect()
    }

    /// `None` if the object does not exist.
    fn wait<T>(&self, kind: Kind, call: impl AsyncFn() -> object_store::Result<T>) -> Result<Option<T>, Error> {
        // Every job reads the configuration first, so a server that is away is noticed soon. A lock is renewed again.
        let (limit, patience) = match kind {
            Kind::Config | Kind::Probe | Kind::Lock => (self.request_timeout, Duration::ZERO),
            Kind::Key | Kind::Snapshot | Kind::Index | Kind::Pack => (OUTAGE + 2 * TRANSFER_TIMEOUT, OUTAGE),
        };
        let mut failing_since: Option<Instant> = None;
        let attempt = || async { call().await };
        let repeated = attempt.retry(Backoff::new(FIRST_PAUSE, LONGEST_PAUSE)).when(|error| {
            self.is_temporary(error) && failing_since.get_or_insert_with(Instant::now).elapsed() < patience
        });
        match self.runtime.block_on(async { tokio::time::timeout(limit, repeated).await }) {
            Err(_) => Err(Error::Unreachable { cause: format!("no answer came within {} s", limit.as_secs()) }),
            Ok(Ok(value)) => Ok(Some(value)),
            Ok(Err(error)) => self.explain(&error).map_or(Ok(None), Err),
        }
        .inspect(|_| self.has_answered.store(true, Relaxed))
    }

    /// A proxy answers 502, 503 or 504 for a server that is away.
    fn is_temporary(&self, error: &object_store::Error) -> bool {
        self.has_answered.load(Relaxed)
            && match code(error) {
                Some(code) => {
                    TEMPORARY.contains(&&*code) || ["502", "503", "504"].iter().any(|own| code.starts_with(own))
                }
                None => matches!(self.explain(error), Some(Error::Unreachable { .. })),
            }
    }

    /// Shows only the code of an answer, because its text can repeat the access key and the signature.
    fn explain(&self, error: &object_store::Error) -> Option<Error> {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        let code = code(error);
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
        let content = self.wait(name.kind, async || {
            let answer = self.client.get_opts(&self.path(&name.to_string()), options.clone()).await?;
            if answer.range.end - answer.range.start > MAX_FILE { Ok(None) } else { answer.bytes().await.map(Some) }
        })?;
        content.map(|content| content.ok_or_else(|| too_large(name))).transpose()
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        let path = self.path(&name.to_string());
        let put = async || {
            if !self.needs_checksums.load(Relaxed) {
                match self.client.put(&path, content.clone().into()).await {
                    Err(error) if code(&error).is_some_and(|code| NO_CHECKSUM.contains(&&*code)) => {}
                    ended => return ended,
                }
            }
            let stored = self.with_checksums.put(&path, content.clone().into()).await;
            stored.inspect(|_| self.needs_checksums.store(true, Relaxed))
        };
        self.found(self.wait(name.kind, put)?).map(drop)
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
        self.found(self.wait(kind, files)?)
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        self.wait(name.kind, async || self.client.delete(&self.path(&name.to_string())).await).map(drop)
    }
}

/// S3's code of an error, or else the status.
fn code(error: &object_store::Error) -> Option<String> {
    let text = error.to_string();
    let between = |start, end| Some(printable(text.split_once(start)?.1.split_once(end)?.0));
    between("<Code>", "</Code>").or_else(|| between("status code: ", ":"))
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

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    printable(&error.to_string())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use skep_proto::model::repository::Confidential;

    use super::*;

    /// A server that answers so many requests with "not found", breaks all connections for 1.5 s, and then answers again.
    fn bucket_with_an_outage(answers: usize) -> S3 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let mut began = None;
            for (number, mut stream) in listener.incoming().flatten().enumerate() {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                if number < answers || began.get_or_insert_with(Instant::now).elapsed() > Duration::from_millis(1500) {
                    _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                }
            }
        });
        let name = "b".into();
        let access_key = "key".into();
        let secret_key = Confidential("secret".into());
        // The library's own attempts end at once.
        S3::new(&Bucket { name, endpoint, access_key, secret_key, ..Bucket::default() }, "r", Duration::ZERO).unwrap()
    }

    #[test]
    fn only_a_bucket_that_has_answered_is_waited_for() {
        let pack = Name { kind: Kind::Pack, id: Id([1; 32]) };
        let begun = bucket_with_an_outage(1);
        assert_eq!([(); 2].map(|()| begun.get(pack, None)), [Ok(None), Ok(None)]);
        assert!(matches!(bucket_with_an_outage(0).get(pack, None), Err(Error::Unreachable { .. })));
    }
}
