//! The user's terminal: raw mode, size, input, questions.

pub mod session;

use std::io::{self, BufRead, IsTerminal, Read, Write};

use anyhow::Context;
use bytes::Bytes;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::sync::mpsc;

/// In bytes.
const CHUNK: usize = 32 << 10;

pub struct Size {
    pub rows: u16,
    pub columns: u16,
}

/// The size of the terminal at standard output; `None` when it is no terminal.
pub fn size() -> Option<Size> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    (size.ws_row > 0 && size.ws_col > 0).then_some(Size { rows: size.ws_row, columns: size.ws_col })
}

/// Whether standard input is a terminal.
pub fn is_input_a_terminal() -> bool {
    io::stdin().is_terminal()
}

/// Whether a file or a pipe at standard input has data that nobody has read.
pub fn has_unread_input() -> bool {
    !is_input_a_terminal() && rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|bytes| bytes > 0)
}

/// Whether the user can answer a question.
pub fn can_ask() -> bool {
    is_input_a_terminal() && io::stderr().is_terminal()
}

/// Raw mode: every key is passed on as it is pressed. Ends when this is dropped.
#[derive(Debug)]
pub struct RawMode {
    before: Termios,
}

impl RawMode {
    /// Switches the terminal at standard input to raw mode; `None` when it is no terminal.
    pub fn enter() -> anyhow::Result<Option<Self>> {
        if !is_input_a_terminal() {
            return Ok(None);
        }
        let before = tcgetattr(io::stdin()).context("reading the modes of the terminal")?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).context("switching the terminal to raw mode")?;
        Ok(Some(Self { before }))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // Fails when the terminal is gone, and then there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Reads standard input in chunks; the channel closes when the input ends.
///
/// A thread of its own reads, and is left behind at the end: a read from a terminal cannot be interrupted, and a
/// runtime would wait for it.
pub fn input() -> mpsc::Receiver<io::Result<Bytes>> {
    let (send, receive) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK];
        loop {
            match io::stdin().lock().read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) => return,
                Err(error) => return drop(send.blocking_send(Err(error))),
                Ok(n) => {
                    if send.blocking_send(Ok(Bytes::copy_from_slice(&buffer[..n]))).is_err() {
                        return;
                    }
                }
            }
        }
    });
    receive
}

/// Asks a question on standard error, and reads one line.
///
/// # Errors
/// When no line can be read.
pub fn ask(question: &str) -> anyhow::Result<String> {
    eprint!("{question}");
    io::stderr().flush()?;
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line).context("reading the answer")?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Like [`ask`], without echo.
///
/// # Errors
/// When standard input is no terminal, or no line can be read.
pub fn ask_hidden(question: &str) -> anyhow::Result<String> {
    let before = tcgetattr(io::stdin()).context("a password can be asked for only on a terminal")?;
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(io::stdin(), OptionalActions::Now, &hidden).context("hiding the password")?;
    let answer = ask(question);
    tcsetattr(io::stdin(), OptionalActions::Now, &before).context("turning echo on again")?;
    eprintln!();
    answer
}
