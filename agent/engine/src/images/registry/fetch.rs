//! Fetches manifests and blobs. Retries temporary failures, and resumes interrupted downloads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use backon::Retryable;
use bytes::Bytes;
use rand::RngExt;
use reqwest::header::{ACCEPT, CONTENT_RANGE, LINK, RANGE};
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use skep_io::backoff::Backoff;
use skep_io::task::boxed;
use skep_proto::digest::Digest;
use skep_proto::reference::Reference;
use tokio::sync::mpsc;

use super::super::content::{MAX_DOCUMENT, Partial};
use super::super::document::Descriptor;
use super::super::error::{ImageError, blocking};
use super::http::{MAX_ANSWER, next_chunk, read_answer, shown};
use super::{ACCEPTED, Session};

/// Attempts for a document. Few, because the client sees no progress during them.
pub const DOCUMENT_ATTEMPTS: usize = 3;
/// Attempts for a blob without progress, which span over a minute. Docker's span 50 seconds.
const BLOB_ATTEMPTS: usize = 13;
/// The same at a mirror, since the next source may have the blob at once.
const MIRROR_ATTEMPTS: usize = 6;
/// Delay after the first failure. It doubles with each failure, plus up to half at random.
const FIRST_WAIT: Duration = Duration::from_millis(200);
const MAX_WAIT: Duration = Duration::from_secs(8);
/// Tags requested per page.
const TAGS_AT_ONCE: usize = 1000;
/// Limit on the tags of a repository, and on the bytes of one page of them.
const MAX_TAGS: usize = 1_000_000;
const MAX_PAGE: u64 = 32 << 20;
/// Chunks buffered between network and disk.
const QUEUE: usize = 64;

/// A manifest or index from the registry.
#[derive(Debug, Clone)]
pub struct FoundManifest {
    pub bytes: Bytes,
    pub digest: Digest,
}

/// Called with the number of bytes of a blob that were downloaded so far.
pub type Progress = Arc<dyn Fn(u64) + Send + Sync>;

impl Session {
    /// The digest that a tag stands for now. Unlike requests for manifests, this request does not count against the
    /// limits of registries.
    #[boxed]
    pub async fn digest(&self, reference: &Reference) -> Option<Digest> {
        let url = self.manifest_url(reference);
        // After an error the manifest is requested, which succeeds or reports the reason.
        let answer = self.request(|http| http.head(url.clone()).header(ACCEPT, ACCEPTED.join(", "))).await.ok()?;
        answer.headers().get("docker-content-digest")?.to_str().ok()?.parse().ok()
    }

    /// All tags of the repository.
    pub async fn tags(&self) -> Result<BTreeSet<String>, ImageError> {
        #[derive(serde::Deserialize)]
        struct Page {
            tags: Option<Vec<String>>,
        }
        let mut first = self.url("tags/list");
        first.query_pairs_mut().append_pair("n", &TAGS_AT_ONCE.to_string());
        let mut url = first.clone();
        let mut tags = BTreeSet::new();
        while tags.len() <= MAX_TAGS {
            let (link, body) = retrying(DOCUMENT_ATTEMPTS, || async {
                let answer = self.request(|http| http.get(url.clone())).await?;
                Ok((next_page(&answer), read_answer(answer, MAX_PAGE).await?))
            })
            .await?;
            let page = skep_proto::image_json::read::<Page>(&body);
            let page = page
                .map_err(|e| ImageError::Malformed(format!("malformed list of tags: {e}")))?
                .tags
                .unwrap_or_default();
            let before = tags.len();
            let after_full = if page.len() >= TAGS_AT_ONCE { page.last().cloned() } else { None };
            tags.extend(page);
            url = match (link, after_full) {
                // A registry without pagination returns all tags each time.
                _ if tags.len() == before => return Ok(tags),
                (Some(link), _) => link,
                (None, Some(last)) => {
                    let mut next = first.clone();
                    next.query_pairs_mut().append_pair("last", &last);
                    next
                }
                (None, None) => return Ok(tags),
            };
        }
        Err(ImageError::Malformed(format!("{} has more than {MAX_TAGS} tags", self.reference.familiar_name())))
    }

    /// The manifest or index for `reference`, verified if the reference has a digest.
    pub async fn manifest(&self, reference: &Reference) -> Result<FoundManifest, ImageError> {
        let url = self.manifest_url(reference);
        let bytes = retrying(DOCUMENT_ATTEMPTS, || async {
            let answer = self.request(|http| http.get(url.clone()).header(ACCEPT, ACCEPTED.join(", "))).await?;
            read_answer(answer, MAX_DOCUMENT).await.map(Bytes::from)
        })
        .await?;
        let digest = Digest::of(&bytes);
        if let Some(expected) = reference.digest().filter(|expected| *expected != digest) {
            return Err(ImageError::WrongDigest { expected, found: digest });
        }
        Ok(FoundManifest { bytes, digest })
    }

    /// Downloads a small blob, such as a configuration, to memory and verifies it.
    pub async fn small_blob(&self, blob: &Descriptor) -> Result<Vec<u8>, ImageError> {
        if blob.size > MAX_DOCUMENT {
            return Err(ImageError::Malformed(format!(
                "the image's configuration is larger than {MAX_DOCUMENT} bytes"
            )));
        }
        retrying(self.blob_attempts(), || async {
            let bytes = read_answer(self.accept_blob(self.ask_for_blob(blob, 0).await?).await?, blob.size).await?;
            match Digest::of(&bytes) {
                found if found == blob.digest => Ok(bytes),
                found => Err(ImageError::WrongDigest { expected: blob.digest, found }),
            }
        })
        .await
    }

    /// Downloads a blob into `partial`, starting after the existing bytes; returns the complete partial.
    pub async fn blob(
        &self,
        blob: &Descriptor,
        mut partial: Partial,
        progress: Progress,
    ) -> Result<Partial, ImageError> {
        let mut pauses = pauses_between(self.blob_attempts());
        if partial.len() > blob.size {
            partial.restart()?;
        }
        // A download that starts over makes progress only beyond this.
        let mut furthest = partial.len();
        while partial.len() < blob.size {
            let (back, result) = self.blob_once(blob, partial, &progress).await?;
            partial = back;
            if partial.len() > furthest {
                furthest = partial.len();
                pauses = pauses_between(self.blob_attempts());
            }
            let Err(error) = result else { continue };
            if !error.is_temporary() {
                return Err(error);
            }
            let Some(pause) = pauses.next() else { return Err(error) };
            tracing::debug!(
                blob = %blob.digest, at = partial.len(), %error,
                "the download was interrupted and will be resumed"
            );
            tokio::time::sleep(pause).await;
        }
        Ok(partial)
    }

    /// Sends one request. The outer error is the disk's, for which a retry does not help.
    async fn blob_once(
        &self,
        blob: &Descriptor,
        mut partial: Partial,
        progress: &Progress,
    ) -> Result<(Partial, Result<(), ImageError>), ImageError> {
        let mut answer = self.ask_for_blob(blob, partial.len()).await;
        if partial.len() > 0 && answer.as_ref().is_ok_and(|answer| is_other_range(answer, partial.len())) {
            partial.restart()?;
            if answer.as_ref().is_ok_and(|answer| answer.status() != StatusCode::OK) {
                answer = self.ask_for_blob(blob, 0).await;
            }
        }
        let mut answer = match async { self.accept_blob(answer?).await }.await {
            Ok(answer) => answer,
            Err(error) => return Ok((partial, Err(error))),
        };
        if answer.status() == StatusCode::OK && answer.content_length().is_some_and(|length| length != blob.size) {
            return Ok((partial, Err(self.wrong_size(blob))));
        }
        let mut expected = blob.size - partial.len();
        let (chunks, receiver) = mpsc::channel::<Bytes>(QUEUE);
        let writing = write_chunks(partial, receiver, progress.clone());
        let reading = async move {
            while let Some(chunk) = next_chunk(&mut answer).await? {
                expected = expected.checked_sub(chunk.len() as u64).ok_or_else(|| self.wrong_size(blob))?;
                if chunks.send(chunk).await.is_err() {
                    // The disk failed; the writer returns the error.
                    break;
                }
            }
            if expected > 0 {
                return Err(ImageError::Registry(format!(
                    "registry {} ended the download of {} early",
                    self.reference.registry(),
                    blob.digest
                )));
            }
            Ok(())
        };
        let (partial, result) = tokio::join!(writing, reading);
        Ok((partial?, result))
    }

    fn blob_attempts(&self) -> usize {
        if self.mirror.is_some() { MIRROR_ATTEMPTS } else { BLOB_ATTEMPTS }
    }

    async fn ask_for_blob(&self, blob: &Descriptor, start: u64) -> Result<Response, ImageError> {
        let url = self.url(&format!("blobs/{}", blob.digest));
        let request = |http: &Client| match start {
            0 => http.get(url),
            _ => http.get(url).header(RANGE, format!("bytes={start}-")),
        };
        self.access.send(request).await.map_err(|error| self.of_login(error))
    }

    /// Only a success is returned.
    async fn accept_blob(&self, answer: Response) -> Result<Response, ImageError> {
        // The registry has admitted the request, and a new one gets a new signature for its store.
        let url = answer.url();
        if answer.status() == StatusCode::FORBIDDEN && !url.path().starts_with("/v2/") {
            let registry = self.reference.registry();
            return Err(ImageError::Registry(format!(
                "the store of {registry} refuses {} with status 403",
                shown(url)
            )));
        }
        self.accept(answer).await
    }

    /// Sends a request, with a new token if the old one has expired. Only a success is returned.
    async fn request(&self, request: impl FnOnce(&Client) -> RequestBuilder + Send) -> Result<Response, ImageError> {
        self.accept(self.access.send(request).await.map_err(|error| self.of_login(error))?).await
    }

    async fn accept(&self, answer: Response) -> Result<Response, ImageError> {
        if answer.status().is_success() {
            return Ok(answer);
        }
        let url = shown(answer.url());
        let status = answer.status();
        Err(self.of_answer(&url, status, &read_answer(answer, MAX_ANSWER).await.unwrap_or_default()))
    }

    /// The URL of a path in the repository. A mirror is sent the registry (OCI distribution-spec, "Registry Proxying").
    fn url(&self, path: &str) -> Url {
        let mut url = self.access.url(&format!("{}/{path}", self.reference.repository()));
        if self.mirror.is_some() {
            url.query_pairs_mut().append_pair("ns", self.reference.registry());
        }
        url
    }

    fn manifest_url(&self, reference: &Reference) -> Url {
        let name = reference
            .digest()
            .map_or_else(|| reference.tag().unwrap_or("latest").to_owned(), |digest| digest.to_string());
        self.url(&format!("manifests/{name}"))
    }

    fn wrong_size(&self, blob: &Descriptor) -> ImageError {
        ImageError::Malformed(format!(
            "registry {} has {} with another size than the {} bytes that the manifest states",
            self.reference.registry(),
            blob.digest,
            blob.size
        ))
    }
}

/// Whether the server ignores or refuses the range from `start` on, or sends another one (RFC 9110, section 14).
fn is_other_range(answer: &Response, start: u64) -> bool {
    match answer.status() {
        StatusCode::OK | StatusCode::RANGE_NOT_SATISFIABLE => true,
        StatusCode::PARTIAL_CONTENT => {
            let range = answer.headers().get(CONTENT_RANGE);
            range.is_some_and(|range| !range.as_bytes().starts_with(format!("bytes {start}-").as_bytes()))
        }
        _ => false,
    }
}

/// Where a list continues (RFC 8288): `<URL>; rel="next"`.
fn next_page(answer: &Response) -> Option<Url> {
    let links = answer.headers().get_all(LINK).iter().filter_map(|value| value.to_str().ok());
    let mut links = links.flat_map(|text| text.split('<')).filter_map(|link| link.split_once('>'));
    let (target, _) = links.find(|(_, parameters)| parameters.replace(['"', ' '], "").contains("rel=next"))?;
    answer.url().join(target).ok()
}

/// Digests and writes chunks on the blocking pool until the channel is closed.
pub async fn write_chunks(
    mut partial: Partial,
    mut chunks: mpsc::Receiver<Bytes>,
    progress: Progress,
) -> Result<Partial, ImageError> {
    blocking(move || {
        while let Some(chunk) = chunks.blocking_recv() {
            partial.write(&chunk)?;
            progress(partial.len());
        }
        Ok(partial)
    })
    .await
}

/// Runs `attempt` until it succeeds, fails permanently, or has failed `attempts` times.
pub async fn retrying<T, F: Future<Output = Result<T, ImageError>>>(
    attempts: usize,
    attempt: impl Fn() -> F,
) -> Result<T, ImageError> {
    attempt
        .retry(pauses_between(attempts))
        .when(ImageError::is_temporary)
        .notify(|error, _| tracing::debug!(%error, "retrying the request to the registry"))
        .await
}

/// The pauses between that many attempts.
pub fn pauses_between(attempts: usize) -> impl backon::Backoff {
    Backoff::new(FIRST_WAIT, MAX_WAIT).take(attempts - 1).map(with_jitter)
}

/// The random part keeps a cluster's nodes from retrying at the same moment.
fn with_jitter(wait: Duration) -> Duration {
    wait + wait.mul_f64(rand::rng().random_range(0.0..0.5))
}
