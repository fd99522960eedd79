//! The lab's slow disks, delay, loss and NAT take effect, and `heal` ends them.

use std::fs::File;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::ensure;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use skep_tests::{Lab, eventually};

/// A datagram that has not arrived after this time is lost.
const PATIENCE: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_millis(200);
/// Far more than the commands that flush need to start.
const FLUSH: Duration = Duration::from_secs(1);

fn socket(lab: &Lab, node: &str) -> UdpSocket {
    let namespace = File::open(lab.namespace(node)).unwrap();
    let address = lab.address(node);
    let opened = std::thread::spawn(move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        UdpSocket::bind((address, 7000)).unwrap()
    });
    let socket = opened.join().unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

/// Sends one datagram to an address. Returns the source that the receiver sees.
fn send_by(from: &UdpSocket, address: SocketAddr, to: &UdpSocket) -> Option<SocketAddr> {
    from.send_to(&[0], address).unwrap();
    to.recv_from(&mut [0]).ok().map(|(_, source)| source)
}

fn send(from: &UdpSocket, to: &UdpSocket) -> Option<SocketAddr> {
    send_by(from, to.local_addr().unwrap(), to)
}

/// Sends datagrams with the numbers below 100. Returns those that arrive.
fn send_numbers(from: &UdpSocket, to: &UdpSocket) -> Vec<u8> {
    for number in 0..100 {
        from.send_to(&[number], to.local_addr().unwrap()).unwrap();
    }
    let mut number = [0];
    std::iter::from_fn(|| to.recv(&mut number).ok().map(|_| number[0])).take(100).collect()
}

fn time<T>(run: impl FnOnce() -> T) -> Duration {
    let began = Instant::now();
    run();
    began.elapsed()
}

/// A busy machine may be slow once, but a fault is slow every time.
fn assert_fast<T>(what: &str, limit: Duration, run: impl Fn() -> T) {
    eventually(what, || {
        let took = time(&run);
        ensure!(took < limit, "it takes {took:?}");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn each_fault_takes_effect_and_heal_ends_it() {
    let lab = Lab::up(1, 2, &["--no-cluster", "--disk-faults"]);
    slow_disk(&lab);
    delay(&lab);
    loss(&lab);
    nat(&lab);
    assert!(!lab.lab("status").unwrap().contains("FAULTS"));
}

fn slow_disk(lab: &Lab) {
    let flush = |node: &str| lab.lab(&["exec", node, "--", "sync", "/dev/shm"]).unwrap();
    lab.lab("slow-disk w1 --by 1s").unwrap();
    assert!(time(|| flush("w1")) >= FLUSH);
    assert!(time(|| lab.docker("w1", "volume create data").unwrap()) >= FLUSH, "the daemon's flushes are slow");
    assert_fast("the disks of other nodes are fast", FLUSH, || flush("m1"));
    lab.lab("heal w1").unwrap();
    assert_fast("the healed disk is fast", FLUSH, || flush("w1"));
}

fn delay(lab: &Lab) {
    lab.lab("delay m1 w1 --by 200ms").unwrap();
    lab.lab("power-off w1").unwrap();
    lab.lab("start w1").unwrap();
    assert!(lab.lab("status").unwrap().contains("delay 200ms to w1"));
    let [m1, w1, w2] = ["m1", "w1", "w2"].map(|node| socket(lab, node));
    assert_eq!(send_numbers(&m1, &w1), (0..100).collect::<Vec<_>>());
    assert!(time(|| send(&m1, &w1).unwrap()) >= DELAY);
    assert!(time(|| send(&w1, &m1).unwrap()) >= DELAY);
    assert_fast("other links are fast", DELAY, || send(&w1, &w2).unwrap());
    lab.lab("heal w1 m1").unwrap();
    assert_fast("the healed link is fast", DELAY, || send(&m1, &w1).unwrap());
}

fn loss(lab: &Lab) {
    let [m1, w1] = ["m1", "w1"].map(|node| socket(lab, node));
    lab.lab("loss w1 --percent 50").unwrap();
    for arrived in [send_numbers(&m1, &w1), send_numbers(&w1, &m1)] {
        // Six standard deviations to either side.
        assert!((20..=80).contains(&arrived.len()), "{arrived:?}");
    }
    lab.lab("heal w1").unwrap();
    assert_eq!(send_numbers(&m1, &w1).len(), 100);
}

fn nat(lab: &Lab) {
    let [m1, w1, w2] = ["m1", "w1", "w2"].map(|node| socket(lab, node));
    let timeout = Duration::from_secs(3);
    lab.lab("nat w1 --timeout 3s").unwrap();
    assert_eq!(send(&m1, &w1), None);
    let public = send(&w1, &m1).unwrap();
    assert_ne!(public, w1.local_addr().unwrap());
    assert!(send_by(&m1, public, &w1).is_some(), "an answer comes in");
    assert_eq!(send_by(&w2, public, &w1), None);
    // Checking would keep the mapping alive.
    std::thread::sleep(timeout);
    assert_eq!(send_by(&m1, public, &w1), None);
    lab.lab("heal w1").unwrap();
    assert!(send(&m1, &w1).is_some());
    assert_eq!(send(&w1, &m1), w1.local_addr().ok());
}
