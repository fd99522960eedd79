//! The answer of `POST /build`: JSON lines with the texts of the classic builder, which SDKs search.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use serde::Serialize;
use skep_backend::BoxDuplex;
use skep_backend::build::{BuildClient, BuildError, BuildErrorKind, InstructionProgress, StoredImage};
use skep_docker_json::types::image::BuildFact;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::registry_auth::canonical;
use skep_proto::reference::familiar;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// A line (moby `pkg/jsonmessage`).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Line {
    /// What `aux` is, for clients with a session.
    #[serde(skip_serializing_if = "str::is_empty")]
    id: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    stream: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    aux: Option<Aux>,
    #[serde(rename = "errorDetail", skip_serializing_if = "Option::is_none")]
    error_detail: Option<ErrorDetail>,
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
    #[serde(skip)]
    fact: Option<BuildFact>,
    #[serde(skip_serializing_if = "Option::is_none")]
    skep: Option<BuildFact>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
enum Aux {
    Image {
        #[serde(rename = "ID")]
        id: String,
    },
    /// Progress of BuildKit: a message in base64.
    Progress(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct ErrorDetail {
    /// Exit code of the step, which becomes that of the CLI.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<i32>,
    message: String,
}

impl Line {
    fn text(text: impl Into<String>) -> Self {
        Self { stream: text.into(), ..Self::default() }
    }

    /// The answer of a quiet build.
    pub(super) fn id(image: &StoredImage) -> Self {
        Self::text(format!("{}\n", image.id))
    }

    pub(super) fn failure(error: &BuildError) -> Self {
        let message = classic_text(error);
        let detail = ErrorDetail { code: error.exit_code, message: message.clone() };
        let fact = error.is_unavailable.then_some(BuildFact::Unavailable);
        Self { error_detail: Some(detail), error: message, fact, ..Self::default() }
    }

    /// Docker's clients get Docker's keys only.
    pub(super) fn with_fact(self) -> Self {
        Self { skep: self.fact, ..self }
    }

    /// Progress for a client with a session (moby `builder/builder-next`).
    pub(super) fn progress(message: &Bytes) -> Self {
        let aux = Some(Aux::Progress(BASE64_STANDARD.encode(message)));
        Self { id: "moby.buildkit.trace", aux, ..Self::default() }
    }

    /// The end of a build with a session. Only an image has an id.
    pub(super) fn session_success(image: &StoredImage) -> Vec<Self> {
        let built = Self { id: "moby.image.id", aux: Some(Aux::Image { id: image.id.clone() }), ..Self::default() };
        if image.id.is_empty() { Vec::new() } else { vec![built] }
    }

    /// The lines at the end of a build.
    pub(super) fn success(image: &StoredImage) -> Vec<Self> {
        let built = Self { aux: Some(Aux::Image { id: image.id.clone() }), ..Self::default() };
        let names = image.names.iter().map(|name| Self::text(format!("Successfully tagged {}\n", familiar(name))));
        [built, Self::text(format!("Successfully built {}\n", short(&image.id)))].into_iter().chain(names).collect()
    }
}

/// The classic builder's words for a command that failed. SDKs and scripts search them.
fn classic_text(error: &BuildError) -> String {
    let command = error.text.strip_prefix("process \"").and_then(|text| text.rsplit_once("\" did not complete"));
    match (command, error.exit_code) {
        (Some((command, rest)), Some(code)) => {
            let cause = rest.split_once(&format!("exit code: {code}")).map_or("", |(_, cause)| cause);
            format!("The command '{command}' returned a non-zero code: {code}{cause}")
        }
        _ => error.text.clone(),
    }
}

fn short(id: &str) -> &str {
    let id = id.trim_prefix("sha256:");
    &id[..id.len().min(12)]
}

/// Output that waits for a slow client, in bytes. What exceeds it is left out, and said to be: a build does not wait.
const MAX_WAITING: usize = 32 << 20;

/// Lines on their way to the client.
#[derive(Clone)]
pub(super) struct Lines {
    sender: mpsc::UnboundedSender<Line>,
    /// Bytes of their texts.
    waiting: Arc<AtomicUsize>,
    /// Whether the output says that a part of it was dropped.
    is_clipped: Arc<AtomicBool>,
}

/// The lines of a build, and the stream that the client reads.
pub(super) fn lines() -> (Lines, BoxStream<'static, Line>) {
    #[expect(clippy::disallowed_methods, reason = "its size is limited by MAX_WAITING")]
    let (sender, receiver) = mpsc::unbounded_channel();
    let waiting = Arc::<AtomicUsize>::default();
    let read = waiting.clone();
    let lines = UnboundedReceiverStream::new(receiver).inspect(move |line: &Line| {
        read.fetch_sub(line.stream.len(), Ordering::Relaxed);
    });
    (Lines { sender, waiting, is_clipped: Arc::default() }, lines.boxed())
}

impl Lines {
    fn send(&self, text: String) {
        let before = self.waiting.fetch_add(text.len(), Ordering::Relaxed);
        let text = match before.checked_sub(MAX_WAITING) {
            None => text,
            Some(_) if self.is_clipped.swap(true, Ordering::Relaxed) => {
                self.waiting.fetch_sub(text.len(), Ordering::Relaxed);
                return;
            }
            Some(_) => {
                self.waiting.fetch_sub(text.len(), Ordering::Relaxed);
                let text = "\n[output is left out, because the client reads too slowly]\n".to_owned();
                self.waiting.fetch_add(text.len(), Ordering::Relaxed);
                text
            }
        };
        // Fails if the client has left; the build is then cancelled.
        let _ = self.sender.send(Line::text(text));
    }
}

/// A client without a session: it has neither secrets nor an SSH agent.
pub(super) struct ClassicClient {
    pub lines: Lines,
    pub credentials: HashMap<String, RegistryAuth>,
    /// The client's `User-Agent`.
    pub agent: String,
    pub is_classic: bool,
    /// The start of a character whose end comes with the next output, of both streams.
    pub partial: Mutex<[Vec<u8>; 2]>,
}

impl ClassicClient {
    fn send(&self, text: impl Into<String>) {
        self.lines.send(text.into());
    }

    /// The output as text, without the start of a character at its end.
    fn decode(&self, is_error: bool, data: &Bytes) -> String {
        let mut partial = self.partial.lock();
        let kept = &mut partial[usize::from(is_error)];
        kept.extend_from_slice(data);
        let complete = match std::str::from_utf8(kept) {
            Err(error) if error.error_len().is_none() => error.valid_up_to(),
            _ => kept.len(),
        };
        let rest = kept.split_off(complete);
        String::from_utf8_lossy(&std::mem::replace(kept, rest)).into_owned()
    }
}

#[async_trait]
impl BuildClient for ClassicClient {
    async fn secret(&self, id: &str) -> Result<Option<Bytes>, BuildError> {
        Err(needs_session(&format!("secret {id}")))
    }

    async fn ssh_agent(&self, id: &str) -> Result<Option<BoxDuplex>, BuildError> {
        Err(needs_session(&format!("SSH agent {id}")))
    }

    async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError> {
        Ok(super::images::transfer::with_user_agent(self.credentials.get(&canonical(registry)).cloned(), &self.agent))
    }

    fn is_classic(&self) -> bool {
        self.is_classic
    }

    fn follows_instructions(&self) -> bool {
        true
    }

    fn instruction(&self, progress: InstructionProgress) {
        match progress {
            InstructionProgress::Begin { number, count, text } => {
                self.send(format!("Step {number}/{count} : {text}"));
                self.send("\n");
            }
            InstructionProgress::Running { container } => {
                self.send(format!(" ---> Running in {}\n", short(&container)))
            }
            InstructionProgress::Output { is_error, data } => {
                let text = self.decode(is_error, &data);
                // What a step writes to its standard error is shown in red.
                self.send(if is_error { format!("\u{1b}[91m{text}\u{1b}[0m") } else { text });
            }
            InstructionProgress::Cached => self.send(" ---> Using cache\n"),
            InstructionProgress::End { image, container } => {
                if let Some(container) = container {
                    self.send(format!("Removing intermediate container {}\n", short(&container)));
                }
                self.send(format!(" ---> {}\n", short(&image)));
            }
            InstructionProgress::Triggers(count) => {
                let text = format!("# Executing {count} build trigger{}\n", if count == 1 { "" } else { "s" });
                self.lines.waiting.fetch_add(text.len(), Ordering::Relaxed);
                // Fails if the client has left.
                let _ = self.lines.sender.send(Line { fact: Some(BuildFact::Triggers), ..Line::text(text) });
            }
            InstructionProgress::StageEnd { image } => {
                // Fails if the client has left.
                let _ = self.lines.sender.send(Line { aux: Some(Aux::Image { id: image }), ..Line::default() });
            }
            InstructionProgress::Warning(text) => self.send(text + "\n"),
        }
    }
}

fn needs_session(what: &str) -> BuildError {
    let text = format!("the {what} needs a session with the client: build with BuildKit (docker buildx build)");
    BuildError::new(BuildErrorKind::Unsupported, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_have_the_words_of_docker() {
        let (lines, sent) = lines();
        let client = ClassicClient {
            lines,
            credentials: HashMap::new(),
            agent: String::new(),
            is_classic: true,
            partial: Mutex::default(),
        };
        client.instruction(InstructionProgress::Begin { number: 1, count: 2, text: "FROM a".into() });
        let id = "sha256:855a0524fe70ba".to_owned();
        client.instruction(InstructionProgress::End { image: id.clone(), container: Some("12dcdb6a8f8f99".into()) });
        let euro = "€".as_bytes();
        for part in [&euro[..1], &euro[1..]] {
            client.instruction(InstructionProgress::Output { is_error: false, data: Bytes::copy_from_slice(part) });
        }
        drop(client);
        let texts: Vec<String> = sent.map(|line| line.stream).collect().await;
        let expected =
            ["Step 1/2 : FROM a", "\n", "Removing intermediate container 12dcdb6a8f8f\n", " ---> 855a0524fe70\n"];
        assert_eq!(texts[..4], expected);
        assert_eq!(texts[4..].concat(), "€");
        let stored = StoredImage { id, names: vec!["docker.io/library/r:1".into()] };
        let shown = serde_json::to_string(&Line::success(&stored)).unwrap();
        let expected = r#"[{"aux":{"ID":"sha256:855a0524fe70ba"}},{"stream":"Successfully built 855a0524fe70\n"},{"stream":"Successfully tagged r:1\n"}]"#;
        assert_eq!(shown, expected);
    }

    #[test]
    fn a_failed_command_has_its_exit_code() {
        let text = "process \"/bin/sh -c exit 7\" did not complete successfully: exit code: 7";
        let error = BuildError { exit_code: Some(7), ..BuildError::new(BuildErrorKind::Failed, text) };
        let message = "The command '/bin/sh -c exit 7' returned a non-zero code: 7";
        let expected = format!(r#"{{"errorDetail":{{"code":7,"message":"{message}"}},"error":"{message}"}}"#);
        assert_eq!(serde_json::to_string(&Line::failure(&error)).unwrap(), expected);
    }
}
