//! Drives Debian's Chromium over two pipes (`--remote-debugging-pipe`, Chrome DevTools Protocol): JSON messages that end with
//! a zero byte.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, bail, ensure};
use base64::Engine;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::eventually;

/// Its standard input and output become the descriptors that the browser uses.
const START: &str = "exec chromium --headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage \
                     --ignore-certificate-errors --remote-debugging-pipe \
                     --user-data-dir=\"$1\" about:blank 3<&0 4>&1 0</dev/null 1>/dev/null 2>&1";

/// A browser with one page.
pub struct Chromium {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    calls: u64,
    session: Value,
    /// Errors and warnings that pages wrote to the console.
    pub complaints: Vec<String>,
    _profile: TempDir,
}

impl Chromium {
    /// `None` where it is not installed.
    ///
    /// # Errors
    /// When it does not start.
    pub fn start() -> anyhow::Result<Option<Self>> {
        Self::start_in(Path::new("/proc/self/ns/net"))
    }

    /// The same in a network namespace. Chromium aborts its requests whenever a link or an address changes in its own, as
    /// on the host while other labs come and go.
    ///
    /// # Errors
    /// When it does not start.
    pub fn start_in(netns: &Path) -> anyhow::Result<Option<Self>> {
        let version = Command::new("chromium").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
        if !version.is_ok_and(|status| status.success()) {
            return Ok(None);
        }
        let in_namespace = || {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net={}", netns.display()));
            command
        };
        // The IPv6 address of a new link is announced up to two seconds later, after duplicate address detection.
        eventually("no address is tentative", || {
            let listed = in_namespace().args(["ip", "-6", "address", "show", "up", "tentative"]).output()?;
            ensure!(listed.status.success() && listed.stdout.is_empty(), "{listed:?}");
            Ok(())
        });
        let profile = tempfile::tempdir()?;
        let mut command = in_namespace();
        command.arg("sh");
        command.args(["-c", START, "sh"]).arg(profile.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let input = process.stdin.take().context("the input is a pipe")?;
        let output = BufReader::new(process.stdout.take().context("the output is a pipe")?);
        let calls = 0;
        let session = Value::Null;
        let complaints = Vec::new();
        let mut browser = Self { process, input, output, calls, session, complaints, _profile: profile };
        let targets = browser.call("Target.getTargets", json!({}))?;
        let pages = targets["targetInfos"].as_array().into_iter().flatten();
        let page =
            pages.into_iter().find(|target| target["type"] == "page").context("there is a page")?["targetId"].clone();
        let attached = browser.call("Target.attachToTarget", json!({"targetId": page, "flatten": true}))?;
        browser.session = attached["sessionId"].clone();
        for domain in ["Page", "Runtime", "Log"] {
            browser.call(&format!("{domain}.enable"), json!({}))?;
        }
        Ok(Some(browser))
    }

    /// Calls a method, and collects complaints until it has answered.
    fn call(&mut self, method: &str, parameters: Value) -> anyhow::Result<Value> {
        self.calls += 1;
        let mut message = json!({"id": self.calls, "method": method, "params": parameters});
        if !self.session.is_null() {
            message["sessionId"] = self.session.clone();
        }
        write!(self.input, "{message}\0")?;
        self.input.flush()?;
        loop {
            let answer = self.read()?;
            if answer["id"] == self.calls {
                if !answer["error"].is_null() {
                    bail!("{method}: {}", answer["error"]);
                }
                return Ok(answer["result"].clone());
            }
        }
    }

    fn read(&mut self) -> anyhow::Result<Value> {
        let mut bytes = Vec::new();
        self.output.read_until(0, &mut bytes)?;
        bytes.pop().context("the browser has ended")?;
        let message: Value = serde_json::from_slice(&bytes)?;
        let parameters = &message["params"];
        match message["method"].as_str() {
            Some("Runtime.exceptionThrown") => self.complaints.push(parameters["exceptionDetails"].to_string()),
            Some("Log.entryAdded") => self.complaints.push(parameters["entry"].to_string()),
            _ => {}
        }
        Ok(message)
    }

    /// Opens an address, and waits until its scripts have run.
    ///
    /// # Errors
    /// When the browser ends.
    pub fn open(&mut self, url: &str) -> anyhow::Result<()> {
        self.call("Page.navigate", json!({"url": url}))?;
        while self.read()?["method"] != "Page.loadEventFired" {}
        Ok(())
    }

    /// The value of an expression, or of its promise.
    ///
    /// # Errors
    /// The exception that it throws.
    pub fn evaluate(&mut self, expression: &str) -> anyhow::Result<Value> {
        let parameters = json!({"expression": expression, "awaitPromise": true, "returnByValue": true});
        let answer = self.call("Runtime.evaluate", parameters)?;
        if !answer["exceptionDetails"].is_null() {
            bail!("{expression}: {}", answer["exceptionDetails"]);
        }
        Ok(answer["result"]["value"].clone())
    }

    /// The page as a PNG.
    ///
    /// # Errors
    /// When the browser ends.
    pub fn screenshot(&mut self) -> anyhow::Result<Vec<u8>> {
        let answer = self.call("Page.captureScreenshot", json!({"format": "png"}))?;
        let data = answer["data"].as_str().context("a picture")?;
        base64::engine::general_purpose::STANDARD.decode(data).context("it is base64")
    }

    /// Sets the size of the page in pixels.
    ///
    /// # Errors
    /// When the browser ends.
    pub fn resize(&mut self, width: u32, height: u32) -> anyhow::Result<()> {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500});
        self.call("Emulation.setDeviceMetricsOverride", size).map(drop)
    }
}

impl Drop for Chromium {
    fn drop(&mut self) {
        // It ends its own processes.
        self.session = Value::Null;
        let _ = write!(self.input, "{}\0", json!({"id": 0, "method": "Browser.close"}));
        let _ = self.process.wait();
    }
}
