//! The health check of the built-in image.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::Duration;

const USAGE: &str = "usage: whoami probe [--port N] [--path PATH] [--hang]";
/// Docker's exit code of a failed health check.
const UNHEALTHY: u8 = 1;
/// A shell's exit code for a missing command.
const NO_COMMAND: u8 = 127;
/// Timeout of the server's answer.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Limit on the answer in bytes.
const MAX_ANSWER: u64 = 64 * 1024;

/// Sends a request to a server in this network namespace. The exit code is 0 if it answers with 200, and 1 otherwise.
pub fn main(words: &[OsString]) -> ExitCode {
    let mut port = 80;
    let mut path = "/health".to_owned();
    let mut words = words.iter().map(|w| w.to_string_lossy().into_owned());
    while let Some(word) = words.next() {
        let read = match word.as_str() {
            "--port" => words.next().and_then(|n| n.parse().ok()).map(|n| port = n),
            "--path" => words.next().map(|given| path = given),
            // For tests of probes that time out.
            "--hang" => loop {
                std::thread::sleep(TIMEOUT);
            },
            _ => None,
        };
        if read.is_none() {
            eprintln!("whoami probe: {word:?} is unknown or lacks its value\n{USAGE}");
            return ExitCode::from(crate::EX_USAGE);
        }
    }
    match ask(port, &path) {
        Ok(answer) => {
            println!("{}", answer.lines().next().unwrap_or_default());
            if answer.split(' ').nth(1) == Some("200") { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) }
        }
        Err(e) => {
            println!("127.0.0.1:{port}: {e}");
            ExitCode::from(UNHEALTHY)
        }
    }
}

fn ask(port: u16, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut answer = Vec::new();
    stream.take(MAX_ANSWER).read_to_end(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// Runs as `sh`: accepts `-c "whoami …"`, and prints an explanation for any other command.
pub fn shell(words: &[OsString]) -> ExitCode {
    let words: Vec<String> = words.iter().map(|w| w.to_string_lossy().into_owned()).collect();
    let line = match words.as_slice() {
        [option, line] if option == "-c" => line.as_str(),
        _ => "",
    };
    let plain = |line: &str| line.chars().all(|c| c.is_ascii_alphanumeric() || " -_./=:?&".contains(c));
    match line.strip_prefix("whoami ").filter(|rest| plain(rest)) {
        Some(rest) => super::main(&rest.split_ascii_whitespace().map(OsString::from).collect::<Vec<_>>()),
        None => {
            eprintln!("sh: this image has no shell; the only supported command is: sh -c 'whoami OPTION...'");
            ExitCode::from(NO_COMMAND)
        }
    }
}
