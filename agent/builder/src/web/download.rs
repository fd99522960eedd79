//! Downloads the file that `ADD` or a build context names.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use reqwest::Response;
use reqwest::header::LAST_MODIFIED;
use skep_backend::build::{BuildError, BuildErrorKind};
use tokio::io::AsyncWriteExt;

use super::{Network, Web, WebError, cause};
use crate::errors;

/// Limit on a download in bytes: as large as a layer may be.
const MAX_DOWNLOAD: u64 = 64 << 30;

/// Downloads a file into a directory; returns its path, and its time of change in seconds since the Unix epoch. An
/// address without a scheme is one of HTTP, as with dockerd.
pub async fn download(address: &str, into: &Path) -> Result<(PathBuf, i64), BuildError> {
    let url = if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
    let answer = Web::new(Network::of_node()).send(&url, BTreeMap::new(), None).await;
    let answer = answer.map_err(|error| match error {
        WebError::Local(_) | WebError::Address(_) | WebError::Scheme(_) | WebError::Certificates(_) => {
            errors::invalid(error)
        }
        WebError::Lookup { .. } | WebError::Request { .. } | WebError::Redirects => {
            unavailable(format!("Get \"{url}\": {error}"))
        }
    })?;
    if !answer.status().is_success() {
        return Err(unavailable(format!("failed to GET {url} with status {}", answer.status())));
    }
    let modified = answer.headers().get(LAST_MODIFIED).and_then(|value| value.to_str().ok());
    let modified = modified.and_then(|text| jiff::fmt::rfc2822::parse(text).ok());
    let path = into.join(file_name(&url));
    let written = async {
        tokio::fs::create_dir_all(into).await?;
        write(answer, &path).await
    };
    written.await.map_err(|error| errors::io(&format!("downloading {url}"), &error))?;
    Ok((path, modified.map_or(0, |at| at.timestamp().as_second())))
}

fn file_name(url: &str) -> &str {
    let path = url.split(['?', '#']).next().unwrap_or_default();
    let name = path.splitn(4, '/').nth(3).and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    if matches!(name, "" | "." | "..") { "index" } else { name }
}

async fn write(mut answer: Response, path: &Path) -> io::Result<()> {
    let mut file = tokio::fs::File::create(path).await?;
    let mut size = 0;
    while let Some(chunk) = answer.chunk().await.map_err(|error| io::Error::other(cause(error)))? {
        size += chunk.len() as u64;
        if size > MAX_DOWNLOAD {
            return Err(io::Error::other(format!("it is larger than {} GiB", MAX_DOWNLOAD >> 30)));
        }
        file.write_all(&chunk).await?;
    }
    file.flush().await
}

fn unavailable(text: String) -> BuildError {
    BuildError { is_unavailable: true, ..BuildError::new(BuildErrorKind::Failed, text) }
}
