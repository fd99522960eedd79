use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;

use super::*;

fn query() -> LogQuery {
    LogQuery { stdout: true, stderr: true, follow: false, tail: None, since_nanos: None, until_nanos: None }
}

fn entry(n: u32) -> String {
    let stream = if n.is_multiple_of(2) { "stdout" } else { "stderr" };
    format!("{{\"log\":\"{n}\\n\",\"stream\":\"{stream}\",\"time\":\"1970-01-01T00:00:{:02}.5Z\"}}\n", n % 60)
}

fn write(path: &Path, numbers: std::ops::Range<u32>) {
    let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
    for n in numbers {
        file.write_all(entry(n).as_bytes()).unwrap();
    }
}

async fn numbers(path: &Path, query: LogQuery) -> Vec<u32> {
    let lines: Vec<_> = read(path.to_owned(), query, std::future::ready(Ok(()))).collect().await;
    lines.into_iter().map(|l| number(&l.unwrap())).collect()
}

fn number(line: &LogLine) -> u32 {
    std::str::from_utf8(&line.bytes).unwrap().trim().parse().unwrap()
}

#[tokio::test]
async fn a_tail_leaves_out_what_is_written_while_it_is_read() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("log");
    let count = u32::try_from(2 * LINES).unwrap();
    write(&path, 0..count);
    let query = LogQuery { tail: Some(2 * LINES), ..query() };
    let mut lines = read(path.clone(), query, std::future::ready(Ok(())));
    lines.next().await.unwrap().unwrap();
    write(&path, count..count + 5);
    assert_eq!(lines.count().await, 2 * LINES - 1);
}

/// Replaces a file by its compressed copy, as the shim does.
fn compress(path: &Path) {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(&fs::read(path).unwrap()).unwrap();
    fs::write(format!("{}.gz", path.display()), encoder.finish().unwrap()).unwrap();
    fs::remove_file(path).unwrap();
}

/// `log.2`: 0 to 9, `log.1`: 10 to 19, `log`: 20 to 29 and an incomplete line.
fn rotated() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    write(&dir.path().join("log.2"), 0..10);
    write(&dir.path().join("log.1"), 10..20);
    write(&path, 20..30);
    OpenOptions::new().append(true).open(&path).unwrap().write_all(b"{\"log\":\"to").unwrap();
    (dir, path)
}

#[tokio::test]
async fn all_files_are_read_oldest_first_and_an_incomplete_line_is_skipped() {
    let (_dir, path) = rotated();
    assert_eq!(numbers(&path, query()).await, (0..30).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_tail_spans_files() {
    let (dir, path) = rotated();
    for compressed in ["none", "log.2", "log.1"] {
        if compressed != "none" {
            compress(&dir.path().join(compressed));
        }
        for tail in [0, 1, 10, 11, 25, 30, 99] {
            let want: Vec<u32> = (30u32.saturating_sub(tail)..30).collect();
            let query = LogQuery { tail: Some(tail as usize), ..query() };
            // The incomplete line neither counts nor hides another line.
            assert_eq!(numbers(&path, query).await, want, "tail {tail}, compressed {compressed}");
        }
    }
}

#[tokio::test]
async fn lines_are_filtered_by_time_and_stream() {
    let (_dir, path) = rotated();
    let between = LogQuery { since_nanos: Some(5_500_000_000), until_nanos: Some(8_500_000_000), ..query() };
    assert_eq!(numbers(&path, between).await, [5, 6, 7, 8]);
    assert_eq!(numbers(&path, LogQuery { stdout: false, tail: Some(4), ..query() }).await, [27, 29]);
    assert_eq!(numbers(Path::new("/nonexistent/log"), query()).await, Vec::<u32>::new());
}

#[tokio::test]
async fn following_loses_no_line_during_rotations() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    write(&path, 0..5);
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let follow = LogQuery { follow: true, ..query() };
    let mut lines = read(path.clone(), follow, async { ended.await.map_err(io::Error::other) });
    for want in 0..5 {
        assert_eq!(number(&lines.next().await.unwrap().unwrap()), want);
    }
    for round in 1..20 {
        if round % 2 == 0 {
            write(&path, round * 5..round * 5 + 3);
            let _ = fs::rename(dir.path().join("log.1.gz"), dir.path().join("log.2.gz"));
            fs::rename(&path, dir.path().join("log.1")).unwrap();
            compress(&dir.path().join("log.1"));
            write(&path, round * 5 + 3..round * 5 + 5);
        } else {
            write(&path, round * 5..round * 5 + 5);
        }
        for want in round * 5..round * 5 + 5 {
            assert_eq!(number(&lines.next().await.unwrap().unwrap()), want);
        }
    }
    write(&path, 100..102);
    end.send(()).unwrap();
    let rest: Vec<u32> = lines.map(|l| number(&l.unwrap())).collect().await;
    assert_eq!(rest, [100, 101]);
}

#[test]
fn reading_resumes_after_rotation_and_compression() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    write(&path, 0..10);
    let (mut files, _) = Files::resume(path.clone(), Position::default()).unwrap();
    assert_eq!(files.next_lines().unwrap().len(), 10);
    let after_ten = files.position();
    write(&path, 10..15);
    fs::rename(&path, dir.path().join("log.1")).unwrap();
    write(&path, 20..30);
    for is_compressed in [false, true] {
        if is_compressed {
            compress(&dir.path().join("log.1"));
        }
        let (mut files, lost) = Files::resume(path.clone(), after_ten).unwrap();
        let lines = [files.next_lines().unwrap(), files.next_lines().unwrap()].concat();
        let want: Vec<u32> = (10..15).chain(20..30).collect();
        assert_eq!((lines.iter().map(number).collect::<Vec<_>>(), lost), (want, 0));
        assert_eq!((files.position().line, files.next_lines().unwrap().len()), (25, 0));
    }
    // The shim has recorded that 15 lines came before the file that is left, of which 10 were read.
    fs::remove_file(dir.path().join("log.1.gz")).unwrap();
    fs::write(dir.path().join("log.lines"), "500000000 0\n20500000000 15\n").unwrap();
    let (mut files, lost) = Files::resume(path, after_ten).unwrap();
    assert_eq!((files.next_lines().unwrap().len(), lost, files.position().line), (10, 5, 25));
}
