//! Somebody who looks at the dashboard of a manager with `skep dashboard`, without a browser.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use anyhow::{Context, ensure};

use crate::{Lab, TIMEOUT};

/// Status line with headers, and body.
pub type Answer = (String, String);

/// `skep dashboard`, which ends with this, and the session of its link.
pub struct Visitor {
    program: Child,
    pub port: u16,
    /// Path of the link that opens the session, once.
    pub link: String,
    cookie: String,
    /// What a browser keeps beside the cookie.
    pub proof: String,
}

impl Visitor {
    /// Starts the dashboard for a person of that name.
    ///
    /// # Errors
    /// When it prints no link.
    pub fn new(lab: &Lab, manager: &str, name: &str) -> anyhow::Result<Self> {
        let mut command = lab.skep_command(manager, &format!("dashboard --port 0 --name {name}"));
        let mut program = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let output = program.stdout.take().context("the output is a pipe")?;
        let mut visitor = Self { program, port: 0, link: String::new(), cookie: String::new(), proof: String::new() };
        let mut address = String::new();
        BufReader::new(output).read_line(&mut address)?;
        let (port, path) = address
            .trim()
            .strip_prefix("http://127.0.0.1:")
            .and_then(|rest| rest.split_once('/'))
            .context(address.clone())?;
        visitor.port = port.parse()?;
        visitor.link = format!("/{path}");
        Ok(visitor)
    }

    /// Opens the link; returns the head of the answer.
    ///
    /// # Errors
    /// When it opens no session.
    pub fn sign_in(&mut self) -> anyhow::Result<String> {
        let (head, page) = self.get(&self.link)?;
        page.split("data-proof=\"")
            .nth(1)
            .and_then(|rest| rest.get(..64))
            .unwrap_or_default()
            .clone_into(&mut self.proof);
        let cookie = head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).context("no cookie")?;
        self.cookie = cookie.split(';').next().unwrap_or_default().to_owned();
        Ok(head)
    }

    /// Sends a request, and returns the connection.
    ///
    /// # Errors
    /// When it is refused.
    pub fn open(&self, request: &str, headers: &str, body: &str) -> anyhow::Result<TcpStream> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let port = self.port;
        let length = body.len();
        let cookie = &self.cookie;
        let cookie = if headers.contains("Authorization") { String::new() } else { format!("Cookie: {cookie}\r\n") };
        let request = format!("{request}{}_={}", if request.contains('?') { '&' } else { '?' }, self.proof);
        write!(
            stream,
            "{request} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\n{cookie}{headers}Content-Length: {length}\r\n\r\n{body}"
        )?;
        Ok(stream)
    }

    /// # Errors
    /// When there is no answer.
    pub fn send(&self, request: &str, headers: &str, body: &str) -> anyhow::Result<Answer> {
        let mut answer = String::new();
        self.open(request, headers, body)?.read_to_string(&mut answer)?;
        let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP answer")?;
        Ok((head.to_owned(), body.to_owned()))
    }

    /// # Errors
    /// When there is no answer.
    pub fn get(&self, path: &str) -> anyhow::Result<Answer> {
        self.send(&format!("GET {path}"), "", "")
    }

    /// # Errors
    /// When there is no such page.
    pub fn page(&self, path: &str) -> anyhow::Result<String> {
        let (head, body) = self.get(path)?;
        ensure!(head.starts_with("HTTP/1.0 200"), "{path}: {head}");
        Ok(body)
    }

    /// Bytes of a page's body as browsers request it, compressed.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn compressed_size(&self, path: &str) -> anyhow::Result<usize> {
        let mut answer = Vec::new();
        self.open(&format!("GET {path}"), "Accept-Encoding: gzip\r\n", "")?.read_to_end(&mut answer)?;
        let head = answer.windows(4).position(|four| four == b"\r\n\r\n").context("no HTTP answer")?;
        Ok(answer.len() - head - 4)
    }
}

impl Drop for Visitor {
    fn drop(&mut self) {
        let _ = self.program.kill();
        let _ = self.program.wait();
    }
}
