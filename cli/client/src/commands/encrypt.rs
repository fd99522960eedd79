//! `skep secret encrypt`.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use skep_proto::model::FileKind;
use skep_stack::sealed::{Recipient, is_encrypted};

use crate::client::{Client, encode};
use crate::output::advise;

/// Encrypt a file for a repository; only this cluster can decrypt it, and only for one stack
#[derive(Debug, Args)]
pub struct EncryptFlags {
    /// The stack that gets the secret
    #[arg(long)]
    stack: String,
    /// The file; - for standard input
    #[arg(required_unless_present = "recipient")]
    file: Option<PathBuf>,
    /// Where to write it; - for standard output [default: FILE.age, or standard output]
    #[arg(short, long)]
    output: Option<PathBuf>,
    /// Only print the stack's public key, for `age --recipient`
    #[arg(long, conflicts_with_all = ["file", "output"])]
    recipient: bool,
}

pub async fn run(flags: EncryptFlags, client: &Client) -> anyhow::Result<()> {
    let answer = client.post(&format!("/skep/stacks/{}/recipient", encode(&flags.stack)), &()).await;
    let recipient: Recipient = serde_json::from_slice(&answer?)?;
    ensure!(recipient.stack == flags.stack, "the daemon has answered for another stack");
    let Some(file) = flags.file else {
        println!("{}", recipient.recipient);
        return Ok(());
    };
    let plain = super::file::content(&file)?;
    let name = file.display();
    let limit = FileKind::Secret.limit();
    ensure!(plain.len() < limit, "{name} is too large: a secret has fewer than {limit} bytes");
    ensure!(!is_encrypted(&plain), "{name} is encrypted already");
    advise(
        "keep the original outside the repository. Only this cluster has the key, and no command decrypts the file.",
    );
    let is_stream = |path: &Path| path == Path::new("-");
    let output =
        flags.output.unwrap_or_else(|| if is_stream(&file) { file.clone() } else { file.with_added_extension("age") });
    if is_stream(&output) {
        print!("{}", recipient.encrypt(&plain)?);
        return Ok(());
    }
    write_flushed(&output, &recipient.encrypt(&plain)?).with_context(|| format!("writing {}", output.display()))?;
    println!("{}", output.display());
    Ok(())
}

/// The user may delete the plain text next, so a power cut must not leave this file empty.
fn write_flushed(path: &Path, text: &str) -> std::io::Result<()> {
    let mut file = std::fs::File::create(path)?;
    std::io::Write::write_all(&mut file, text.as_bytes())?;
    // A device or pipe cannot be flushed.
    if file.metadata()?.is_file() { file.sync_all() } else { Ok(()) }
}
