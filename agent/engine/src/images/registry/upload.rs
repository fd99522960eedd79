//! Sends blobs to a registry (OCI distribution-spec, "Pushing blobs"): mounted from another repository where the registry
//! has them, otherwise streamed from disk. An interrupted upload continues where the registry says.

use std::io::SeekFrom;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::TryStreamExt;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, LOCATION, RANGE};
use reqwest::{Body, Response, StatusCode, Url};
use skep_proto::digest::Digest;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;

use super::super::error::ImageError;
use super::READ_TIMEOUT;
use super::access::Access;
use super::fetch::{DOCUMENT_ATTEMPTS, Progress, pauses_between, retrying};

/// Attempts for a blob without progress; every byte that the registry keeps resets the count.
const ATTEMPTS: usize = 6;
/// Bytes read from disk at once.
const CHUNK: usize = 256 * 1024;
/// How long a registry may take to verify and store a blob that it has received. Some copy it to slow storage.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(600);
const OCTETS: &str = "application/octet-stream";

/// A blob in the content store.
#[derive(Debug, Clone)]
pub struct LocalBlob {
    pub digest: Digest,
    pub path: PathBuf,
    /// Bytes.
    pub size: u64,
}

/// How a registry came to have a blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Existed,
    /// From this repository of the same registry.
    Mounted(String),
    Uploaded,
}

/// An upload that a registry has begun.
struct Session {
    /// Where to send what follows; changes with each answer.
    location: Url,
    /// Bytes that the registry has.
    received: u64,
}

impl Access {
    /// Makes sure that `repository` has the blob. `sources` are repositories that may have it, too.
    ///
    /// # Errors
    /// [`ImageError::Refused`], [`ImageError::Unauthorized`]; [`ImageError::Registry`] after several attempts.
    pub async fn push_blob(
        &self,
        repository: &str,
        blob: &LocalBlob,
        sources: &[String],
        progress: Progress,
    ) -> Result<Outcome, ImageError> {
        if retrying(DOCUMENT_ATTEMPTS, || self.has_blob(repository, &blob.digest)).await? {
            return Ok(Outcome::Existed);
        }
        let mut session = None;
        for source in sources {
            if let Some(unused) = session.take() {
                self.cancel(unused).await;
            }
            match retrying(DOCUMENT_ATTEMPTS, || self.begin(repository, Some((&blob.digest, source)))).await {
                Ok(Some(begun)) => session = Some(begun),
                Ok(None) => return Ok(Outcome::Mounted(source.clone())),
                // Some registries refuse a mount that they should ignore. The upload reports what is really wrong.
                Err(error) => tracing::debug!(%error, source, "cannot mount a blob"),
            }
        }
        self.upload(repository, blob, session, progress).await?;
        Ok(Outcome::Uploaded)
    }

    async fn has_blob(&self, repository: &str, digest: &Digest) -> Result<bool, ImageError> {
        let url = self.url(&format!("{repository}/blobs/{digest}"));
        let answer = self.send(|http| http.head(url.clone())).await?;
        match answer.status() {
            status if status.is_success() => Ok(true),
            StatusCode::NOT_FOUND => Ok(false),
            _ => Err(self.refusal(url.as_str(), answer).await),
        }
    }

    /// Begins an upload, or mounts the blob from another repository and returns `None`. A registry that cannot mount it
    /// begins an upload instead.
    async fn begin(&self, repository: &str, mount: Option<(&Digest, &String)>) -> Result<Option<Session>, ImageError> {
        let mut url = self.url(&format!("{repository}/blobs/uploads/"));
        if let Some((digest, source)) = mount {
            url.query_pairs_mut().append_pair("mount", &digest.to_string()).append_pair("from", source);
        }
        let answer = self.send(|http| http.post(url.clone()).header(CONTENT_LENGTH, 0)).await?;
        match answer.status() {
            StatusCode::CREATED if mount.is_some() => Ok(None),
            StatusCode::ACCEPTED => Ok(Some(Session { location: self.location(&answer, &url)?, received: 0 })),
            _ => Err(self.refusal(url.as_str(), answer).await),
        }
    }

    /// Tells the registry that an upload is not needed. Without it the registry removes it after some days.
    async fn cancel(&self, session: Session) {
        if let Err(error) = self.send(|http| http.delete(session.location.clone())).await {
            tracing::debug!(%error, "cannot cancel an upload");
        }
    }

    async fn upload(
        &self,
        repository: &str,
        blob: &LocalBlob,
        mut session: Option<Session>,
        progress: Progress,
    ) -> Result<(), ImageError> {
        let mut pauses = pauses_between(ATTEMPTS);
        let mut has_failed = false;
        let mut resumed = false;
        loop {
            let mut current = match session.take() {
                Some(session) => session,
                // The answer to an upload that succeeded may have been lost.
                None if has_failed && self.has_blob(repository, &blob.digest).await.unwrap_or(false) => return Ok(()),
                None => retrying(DOCUMENT_ATTEMPTS, || self.begin(repository, None)).await?.ok_or_else(|| {
                    ImageError::Refused(format!("registry {} did not begin an upload", self.registry))
                })?,
            };
            let before = current.received;
            let error = match self.send_rest(blob, &mut current, &progress).await {
                Ok(()) => match self.commit(&current, &blob.digest).await {
                    Ok(()) => return Ok(()),
                    // The registry kept other bytes than it said.
                    Err(ImageError::Refused(_)) if std::mem::take(&mut resumed) => continue,
                    Err(error) => error,
                },
                Err(error) => error,
            };
            if !error.is_temporary() {
                return Err(error);
            }
            session = self.progress_of(current, blob.size).await;
            if session.as_ref().is_some_and(|session| session.received > before) {
                pauses = pauses_between(ATTEMPTS);
            }
            let Some(pause) = pauses.next() else { return Err(error) };
            resumed = session.as_ref().is_some_and(|session| session.received > 0);
            tracing::debug!(blob = %blob.digest, %error, resumed, "the upload was interrupted");
            tokio::time::sleep(pause).await;
            has_failed = true;
        }
    }

    /// Sends the bytes that the registry lacks, in one request.
    async fn send_rest(&self, blob: &LocalBlob, session: &mut Session, progress: &Progress) -> Result<(), ImageError> {
        let start = session.received;
        if start == blob.size {
            return Ok(());
        }
        let fail = |e| ImageError::io("read", &blob.path, e);
        let mut file = tokio::fs::File::open(&blob.path).await.map_err(fail)?;
        file.seek(SeekFrom::Start(start)).await.map_err(fail)?;
        let sent = Arc::new(AtomicU64::new(start));
        let progress = progress.clone();
        let counter = sent.clone();
        let chunks = ReaderStream::with_capacity(file.take(blob.size - start), CHUNK).inspect_ok(move |chunk| {
            let bytes = chunk.len() as u64;
            progress(counter.fetch_add(bytes, Ordering::Relaxed) + bytes);
        });
        let mut request = self
            .client()
            .patch(session.location.clone())
            .header(CONTENT_TYPE, OCTETS)
            .header(CONTENT_LENGTH, blob.size - start)
            .body(Body::wrap_stream(chunks));
        if start > 0 {
            request = request.header(CONTENT_RANGE, format!("{start}-{}", blob.size - 1));
        }
        let answer = tokio::select! {
            answer = self.send_within(request, None) => answer?,
            () = stalled(&sent, blob.size) => {
                return Err(ImageError::Registry(format!("registry {} no longer accepts data", self.registry)));
            }
        };
        match answer.status() {
            StatusCode::ACCEPTED | StatusCode::NO_CONTENT | StatusCode::CREATED => {
                session.location = self.location(&answer, &session.location)?;
                session.received = blob.size;
                Ok(())
            }
            // Tokens expire during long uploads.
            StatusCode::UNAUTHORIZED => Err(ImageError::Registry("unauthorized: authentication required".into())),
            StatusCode::NOT_FOUND | StatusCode::RANGE_NOT_SATISFIABLE => {
                Err(ImageError::Registry(format!("registry {} has lost an upload", self.registry)))
            }
            _ => Err(self.refusal(session.location.as_str(), answer).await),
        }
    }

    /// Ends an upload: the registry verifies the digest, and the blob exists.
    async fn commit(&self, session: &Session, digest: &Digest) -> Result<(), ImageError> {
        let mut url = session.location.clone();
        url.query_pairs_mut().append_pair("digest", &digest.to_string());
        let put = self.client().put(url.clone()).header(CONTENT_LENGTH, 0).header(CONTENT_TYPE, OCTETS);
        let answer = self.send_within(put, Some(COMMIT_TIMEOUT)).await?;
        match answer.status() {
            StatusCode::CREATED | StatusCode::NO_CONTENT | StatusCode::OK => Ok(()),
            _ => Err(self.refusal(url.as_str(), answer).await),
        }
    }

    /// Asks how much of an interrupted upload the registry has. `None` if the upload has to start over.
    async fn progress_of(&self, session: Session, size: u64) -> Option<Session> {
        let answer = self.send(|http| http.get(session.location.clone())).await.ok()?;
        if !answer.status().is_success() {
            return None;
        }
        let received = received(answer.headers().get(RANGE)?.to_str().ok()?).filter(|received| *received <= size)?;
        let location = self.location(&answer, &session.location).unwrap_or(session.location);
        Some(Session { location, received })
    }

    /// Puts a small blob, such as a configuration, in one request.
    pub async fn push_small_blob(&self, repository: &str, digest: &Digest, bytes: &[u8]) -> Result<(), ImageError> {
        retrying(DOCUMENT_ATTEMPTS, || async {
            if self.has_blob(repository, digest).await? {
                return Ok(());
            }
            let Some(session) = self.begin(repository, None).await? else { return Ok(()) };
            let mut url = session.location;
            url.query_pairs_mut().append_pair("digest", &digest.to_string());
            let body = bytes::Bytes::copy_from_slice(bytes);
            let put = |http: &reqwest::Client| http.put(url.clone()).header(CONTENT_TYPE, OCTETS).body(body.clone());
            let answer = self.send(put).await?;
            match answer.status() {
                StatusCode::CREATED | StatusCode::NO_CONTENT | StatusCode::OK => Ok(()),
                _ => Err(self.refusal(url.as_str(), answer).await),
            }
        })
        .await
    }

    /// Puts a manifest under a tag or its digest; from then on the image exists there.
    pub async fn push_manifest(
        &self,
        repository: &str,
        tag: &str,
        media_type: &str,
        manifest: &[u8],
    ) -> Result<(), ImageError> {
        let url = self.url(&format!("{repository}/manifests/{tag}"));
        let body = bytes::Bytes::copy_from_slice(manifest);
        retrying(DOCUMENT_ATTEMPTS, || async {
            let put =
                |http: &reqwest::Client| http.put(url.clone()).header(CONTENT_TYPE, media_type).body(body.clone());
            let answer = self.send(put).await?;
            match answer.status() {
                status if status.is_success() => Ok(()),
                _ => Err(self.refusal(url.as_str(), answer).await),
            }
        })
        .await
    }

    /// The answer's `Location`, which may be relative.
    fn location(&self, answer: &Response, request: &Url) -> Result<Url, ImageError> {
        let location = answer.headers().get(LOCATION).and_then(|value| value.to_str().ok());
        location.and_then(|location| request.join(location).ok()).ok_or_else(|| {
            ImageError::Refused(format!("registry {} returned no location for the upload", self.registry))
        })
    }
}

/// The number of bytes in a header like `0-1023`. Registries write `0-0` for no byte, too; a single byte is then sent
/// again, which the digest at the end would reveal.
fn received(range: &str) -> Option<u64> {
    let range = range.trim().trim_start_matches("bytes=");
    let last: u64 = range.strip_prefix("0-")?.parse().ok()?;
    if last == 0 { Some(0) } else { last.checked_add(1) }
}

/// Fails when the registry stops reading. After the last byte, the answer may take longer.
async fn stalled(sent: &AtomicU64, size: u64) {
    loop {
        let before = sent.load(Ordering::Relaxed);
        tokio::time::sleep(if before == size { COMMIT_TIMEOUT } else { READ_TIMEOUT }).await;
        if sent.load(Ordering::Relaxed) == before {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_of_an_upload_is_its_length_less_one() {
        assert_eq!(received("0-1023"), Some(1024));
        assert_eq!(received("bytes=0-9"), Some(10));
        assert_eq!(received("0-0"), Some(0));
        for wrong in ["", "5-9", "0-x", "0-18446744073709551615"] {
            assert_eq!(received(wrong), None, "{wrong}");
        }
    }
}
