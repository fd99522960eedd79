use std::fs::{self, OpenOptions};
use std::io::Write;

use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::*;
use crate::log_drivers::Settings;

struct Log {
    dir: tempfile::TempDir,
    phase: watch::Sender<Phase>,
}

impl From<&Phase> for Phase {
    fn from(phase: &Phase) -> Self {
        *phase
    }
}

impl Log {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), phase: watch::Sender::new(Phase::Running) }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    fn write(&self, numbers: std::ops::Range<u32>) {
        let mut file = OpenOptions::new().create(true).append(true).open(self.path()).unwrap();
        for n in numbers {
            writeln!(file, r#"{{"log":"{n}\n","stream":"stdout","time":"2026-01-01T00:00:00.{n:09}Z"}}"#).unwrap();
        }
    }

    /// Starts a daemon's forwarder to a syslog server.
    fn forward(&self, address: &str) -> JoinHandle<()> {
        let options = [("syslog-address".to_owned(), format!("tcp://{address}"))].into();
        let driver = Driver { name: "syslog".into(), options };
        let receiver = Settings::read(Some(&driver)).unwrap().receiver.unwrap();
        let forwarder = Forwarder::open(&receiver, &driver, &Subject::fixture(), &self.path()).unwrap();
        tokio::spawn(forwarder.run(self.phase.subscribe()))
    }
}

type Received = Lines<BufReader<TcpStream>>;

async fn accept(listener: &TcpListener) -> Received {
    BufReader::new(listener.accept().await.unwrap().0).lines()
}

async fn expect(received: &mut Received, numbers: std::ops::Range<u32>) {
    for n in numbers {
        let line = received.next_line().await.unwrap().unwrap();
        assert_eq!(line.rsplit_once(": ").unwrap().1, n.to_string());
    }
}

#[tokio::test]
async fn lines_arrive_once_though_receiver_and_daemon_restart() {
    let log = Log::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    log.write(0..5000);
    let first = log.forward(&address.to_string());
    let mut received = accept(&listener).await;
    expect(&mut received, 0..5000).await;
    log.write(5000..5010);
    expect(&mut received, 5000..5010).await;
    // The receiver is away.
    drop((received, listener));
    log.write(5010..5020);
    let listener = TcpListener::bind(address).await.unwrap();
    let mut received = accept(&listener).await;
    expect(&mut received, 5010..5020).await;
    while PositionFile::open(&log.path()).unwrap().1.line < 5020 {
        tokio::time::sleep(FIRST_PAUSE).await;
    }
    // The daemon is killed, and the container continues and ends.
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    fs::rename(log.path(), log.dir.path().join("log.1")).unwrap();
    log.write(5020..5030);
    log.phase.send_replace(Phase::Stopped);
    let second = log.forward(&address.to_string());
    let mut received = accept(&listener).await;
    expect(&mut received, 5020..5030).await;
    assert!(received.next_line().await.unwrap().is_none());
    // Another run of the container, whose end is its removal.
    log.write(5030..5031);
    log.phase.send_replace(Phase::Removed);
    let mut received = accept(&listener).await;
    expect(&mut received, 5030..5031).await;
    assert!(received.next_line().await.unwrap().is_none());
    second.await.unwrap();
}

#[tokio::test]
async fn lines_that_a_dying_receiver_has_not_taken_are_sent_again() {
    let log = Log::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let forwarder = log.forward(&address.to_string());
    // More than the buffers of both sides hold.
    log.write(0..200_000);
    let mut received = accept(&listener).await;
    expect(&mut received, 0..10).await;
    drop(received);
    let mut received = accept(&listener).await;
    let first = received.next_line().await.unwrap().unwrap();
    let first: u32 = first.rsplit_once(": ").unwrap().1.parse().unwrap();
    // What the kernel had taken for the receiver is lost; nothing after it is.
    assert!(first < 200_000);
    expect(&mut received, first + 1..200_000).await;
    forwarder.abort();
}
