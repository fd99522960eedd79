//! Copies a folder on this machine, with both sides in one process, and prints the figures of each pass.
//!
//!     cargo run --release -p skep-mirror --example copy -- SOURCE COPY [live|last]...

use std::error::Error;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Instant;

use skep_mirror::{Pass, Progress, Replica, Source};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [source, copy, kinds @ ..] = arguments.as_slice() else {
        return Err("usage: copy SOURCE COPY [live|last]...".into());
    };
    let (near, far) = UnixStream::pair()?;
    let (sent, received) = std::thread::scope(|scope| {
        let receiver = scope.spawn(|| receive(copy.as_ref(), kinds.len(), far));
        (send(source.as_ref(), kinds, near), receiver.join().expect("the receiver does not panic"))
    });
    // When one side fails, the other only sees its connection end.
    let error = [sent, received].into_iter().filter_map(Result::err).min_by_key(skep_mirror::Error::is_connection);
    error.map_or(Ok(()), |error| Err(error.to_string().into()))
}

fn send(root: &Path, kinds: &[String], mut stream: UnixStream) -> Result<(), skep_mirror::Error> {
    let mut source = Source::open(root, &mut stream)?;
    for kind in kinds {
        source.pass(if kind == "last" { Pass::Last } else { Pass::Live }, &mut stream, &Progress::default())?;
        std::io::Read::read_exact(&mut stream, &mut [0]).map_err(skep_mirror::Error::Connection)?;
    }
    Ok(())
}

fn receive(root: &Path, passes: usize, mut stream: UnixStream) -> Result<(), skep_mirror::Error> {
    let progress = Progress::default();
    let began = Instant::now();
    let mut replica = Replica::open(root, &progress)?;
    replica.describe(&mut stream)?;
    println!("{:.2?}: inventory", began.elapsed());
    for _ in 0..passes {
        let began = Instant::now();
        let summary = replica.apply(&mut stream, &progress)?;
        println!("{:.2?}: {summary:?}", began.elapsed());
        // The next pass waits for this one, so that each is timed alone.
        std::io::Write::write_all(&mut stream, &[0]).map_err(skep_mirror::Error::Connection)?;
    }
    Ok(())
}
