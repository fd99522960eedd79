//! The CPU cost of a packet's path, in instructions instead of time, so that the result does not depend on the load.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Size of a datagram in bytes.
const SIZE: usize = 1000;
/// Datagrams per batch. With more, the kernel would defer a part of the work to another thread.
const ROW: u32 = 10;

/// Sends datagrams; [`instructions`] runs this in a separate process.
pub fn send(to: &str, count: u32) {
    let to: SocketAddr = to.parse().unwrap();
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect(to).unwrap();
    for number in 0..count {
        if number % ROW == 0 {
            std::thread::sleep(Duration::from_micros(300));
        }
        // A refused datagram is reported as an error of the next call.
        let _ = socket.send(&[0; SIZE]);
    }
}

/// Kernel instructions for a datagram of 1,000 bytes from `from` until it is in the receiver's socket. All links are on
/// this machine, so that the sender's CPU does all of this before the call returns. `None` without perf(1) or without
/// hardware counters.
pub fn instructions(from: &Path, to: &str) -> Option<f64> {
    let few = 2_000;
    let many = 10_000;
    let counts: Option<Vec<f64>> = [few, many].map(|count| counted(from, to, count)).into_iter().collect();
    counts.map(|counts| (counts[1] - counts[0]) / f64::from(many - few))
}

fn counted(from: &Path, to: &str, count: u32) -> Option<f64> {
    let output = Command::new("nsenter")
        .arg(format!("--net={}", from.display()))
        .args(["perf", "stat", "-x,", "-e", "instructions:k"])
        .arg(std::env::current_exe().unwrap())
        .args(["send", to, &count.to_string()])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    text.lines().find_map(|line| line.split(',').next()?.parse().ok())
}
