//! The dashboard of the leader, with as many readers as a company has.

use std::io::Read;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use skep_tests::chromium::Chromium;
use skep_tests::dashboard::Visitor;
use skep_tests::process;

use crate::cluster::Cluster;
use crate::fleet::Fleet;
use crate::{Report, UPDATED, mebibytes, seconds};

/// Open pages, and how many a person may have open.
const READERS: usize = 100;
const STREAMS: usize = 50;
/// Tasks that fail each second during the measurement.
const FAILURES: usize = 50;
const PAGES: [&str; 4] = ["/", "/services", "/nodes", "/events"];

/// Measures pages, then many readers while tasks restart.
///
/// # Errors
/// When a page is not served.
pub fn measure(
    report: &mut Report,
    cluster: &mut Cluster,
    fleet: &Fleet,
    leader: &str,
    time: Duration,
) -> anyhow::Result<()> {
    let mut visitor = Visitor::new(&cluster.lab, leader, "reader")?;
    visitor.sign_in()?;
    let mut first = 0;
    for path in ["/", "/app.css", "/app.js"] {
        first += visitor.compressed_size(path)?;
    }
    report.row("dashboard, first visit", kilobytes(first));
    let service = format!("/services/{UPDATED}");
    for path in PAGES.into_iter().chain([service.as_str()]) {
        visitor.page(path)?;
        let mut times: Vec<Duration> = Vec::new();
        let mut size = 0;
        for _ in 0..5 {
            // A change of the state has the page made again.
            cluster.lab.docker(leader, &format!("node update --label-add round={} {leader}", times.len()))?;
            let began = Instant::now();
            size = visitor.page(path)?.len();
            times.push(began.elapsed());
        }
        times.sort();
        let compressed = visitor.compressed_size(path)?;
        let median = seconds(times[times.len() / 2]);
        report.row(
            format!("dashboard, `{path}`"),
            format!("{median}, {}, compressed {}", kilobytes(size), kilobytes(compressed)),
        );
    }
    readers(report, cluster, fleet, leader, time)
}

fn readers(
    report: &mut Report,
    cluster: &mut Cluster,
    fleet: &Fleet,
    leader: &str,
    time: Duration,
) -> anyhow::Result<()> {
    let pid = cluster.lab.pid(leader);
    let before = used(pid, time, || fleet.fail_tasks(FAILURES));
    let memory = process::memory(pid);
    let mut visitors: Vec<Visitor> = Vec::new();
    let mut streams: Vec<TcpStream> = Vec::new();
    for n in 0..READERS {
        if n % STREAMS == 0 {
            let mut visitor = Visitor::new(&cluster.lab, leader, &format!("reader{n}"))?;
            visitor.sign_in()?;
            visitors.push(visitor);
        }
        let visitor = &visitors[n / STREAMS];
        let path = PAGES[n % PAGES.len()].replace('/', "%2F");
        let stream = visitor.open(&format!("GET /live?at={path}&revision=0"), "", "")?;
        stream.set_nonblocking(true)?;
        streams.push(stream);
    }
    let mut bytes = 0;
    let with = used(pid, time, || {
        fleet.fail_tasks(FAILURES);
        bytes += streams.iter_mut().map(drain).sum::<usize>();
    });
    report.row(format!("{FAILURES} tasks fail and restart a second"), format!("{before:.0} % of a CPU"));
    report.row(format!("the same with {READERS} open pages"), format!("{with:.0} % of a CPU"));
    report.row("memory for them", mebibytes(process::memory(pid).saturating_sub(memory)));
    let rate = bytes as f64 / time.as_secs_f64().max(1.0) / READERS as f64;
    report.row("sent to each of them", format!("{:.1} kB/s", rate / 1000.0));
    Ok(())
}

/// Percent of a CPU that a process uses while `work` runs once a second.
fn used(pid: u64, time: Duration, mut work: impl FnMut()) -> f64 {
    let began = Instant::now();
    let before = process::cpu(pid);
    for second in 1..=time.as_secs().max(1) {
        work();
        std::thread::sleep(Duration::from_secs(second).saturating_sub(began.elapsed()));
    }
    (process::cpu(pid) - before) / began.elapsed().as_secs_f64() * 100.0
}

/// Reads what has arrived; returns how much it was.
fn drain(stream: &mut TcpStream) -> usize {
    let mut buffer = [0; 65536];
    let mut sum = 0;
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        sum += length;
    }
    sum
}

/// Saves the pages as pictures, where there is a Chromium.
///
/// # Errors
/// When the browser fails.
pub fn screenshots(cluster: &Cluster, leader: &str, dir: &Path) -> anyhow::Result<()> {
    let Some(mut chromium) = Chromium::start()? else { return Ok(()) };
    let visitor = Visitor::new(&cluster.lab, leader, "camera")?;
    let base = format!("http://127.0.0.1:{}", visitor.port);
    chromium.open(&format!("{base}{}", visitor.link))?;
    chromium.resize(1280, 900)?;
    for path in PAGES {
        chromium.open(&format!("{base}{path}"))?;
        let name = if path == "/" { "overview" } else { path.trim_start_matches('/') };
        std::fs::write(dir.join(format!("{name}.png")), chromium.screenshot()?)?;
    }
    Ok(())
}

fn kilobytes(bytes: usize) -> String {
    format!("{:.0} kB", bytes as f64 / 1000.0)
}
