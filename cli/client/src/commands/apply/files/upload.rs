//! Uploads the listing of a mounted path, and the files whose content the cluster lacks.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, anyhow};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::TryStreamExt;
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use indicatif::{ProgressBar, ProgressStyle};
use skep_archive::produce;
use skep_proto::digest::DigestReader;
use skep_proto::model::sent_files::{Changes, ListedFile, Listing};
use skep_stack::files::Uploaded;

use super::Source;
use crate::client::{Client, collect, encode};

pub struct Upload {
    pub source: Source,
    pub listing: Listing,
    pub base: String,
    /// From `base`; they are sent in place of the listing.
    pub changes: Option<Changes>,
    pub positions: Vec<usize>,
}

impl Upload {
    /// Returns the image. Shows a bar on a terminal.
    pub async fn send(self, client: &Client, stack: &str, is_quiet: bool) -> anyhow::Result<String> {
        let route = format!("/skep/stacks/{}/files?base={}", encode(stack), encode(&self.base));
        let context = format!("sending the files of {}; nothing was changed", self.source.path);
        let bar = if is_quiet { ProgressBar::hidden() } else { ProgressBar::new(0) };
        bar.set_style(ProgressStyle::with_template("{msg} [{bar:30}] {bytes}/{total_bytes}").expect("it is ours"));
        bar.set_message(self.source.path.clone());
        // The connection reports only that the body broke off.
        let cause = Arc::new(OnceLock::new());
        let failure = Arc::clone(&cause);
        let progress = bar.clone();
        let chunks = produce(move |out| {
            let written = self.write(out, &progress);
            if let Some(error) = written.as_ref().err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
                failure.get_or_init(|| error.to_string());
            }
            Ok(written?)
        });
        let body = StreamBody::new(chunks.map_ok(Frame::data)).boxed_unsync();
        let answer = client.open(Method::POST, &route, &[], body).await;
        bar.finish_and_clear();
        let answer = answer.map_err(|error| cause.get().map_or(error, |cause| anyhow!("{cause}"))).context(context)?;
        let uploaded: Uploaded =
            serde_json::from_slice(&collect(answer).await?).context("the daemon's answer has an unexpected form")?;
        Ok(uploaded.image)
    }

    pub(super) fn write(&self, out: impl Write, bar: &ProgressBar) -> io::Result<()> {
        let encoded = self.changes.as_ref().map_or_else(|| self.listing.encode(), Changes::encode);
        let mut out = GzEncoder::new(out, Compression::fast());
        out.write_all(&(encoded.len() as u64).to_be_bytes())?;
        out.write_all(&encoded)?;
        let wanted: BTreeSet<usize> = self.positions.iter().copied().collect();
        let files: Vec<_> = self.listing.files().enumerate().filter(|(at, _)| wanted.contains(at)).collect();
        bar.set_length(files.iter().map(|(_, file)| file.size).sum());
        for (_, ListedFile { path, size, digest, .. }) in files {
            let place = self.source.place(path);
            let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", place.display()));
            let mut content = DigestReader::new(bar.wrap_read(File::open(&place).map_err(named)?.take(size)));
            io::copy(&mut content, &mut out).map_err(named)?;
            if content.finish() != (digest, size) {
                return Err(named(io::Error::other("it has changed meanwhile: apply again")));
            }
        }
        out.finish().map(drop)
    }
}
