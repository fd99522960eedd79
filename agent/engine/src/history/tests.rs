//! The archive with real files. The logs of containers are written as a shim writes them.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use skep_proto::model::Timestamp;
use skep_proto::model::history::{Failure, HistoryQuery, LogBatch, StepLoad};
use skep_proto::model::load::LoadPoint;
use skep_proto::model::status::Reason;

use super::*;

const DAY: u64 = 86_400_000;
/// Later than all lines.
const NOW: Timestamp = Timestamp(1000);

#[derive(Default)]
struct Logs(Mutex<BTreeMap<ContainerId, LiveLog>>);

impl LiveLogs for Logs {
    fn list(&self) -> Vec<LiveLog> {
        self.0.lock().values().cloned().collect()
    }

    fn release(&self, container: ContainerId) {
        let log = self.0.lock().remove(&container).unwrap();
        fs::remove_dir_all(log.path.parent().unwrap()).unwrap();
    }
}

struct Node {
    dir: tempfile::TempDir,
    logs: Arc<Logs>,
    history: Arc<History>,
    archiver: Archiver,
}

fn origin(service: &str, task: u8) -> Origin {
    let service = service.to_owned();
    let stack = "shop".to_owned();
    Origin { service_id: service.clone(), service, stack, task_id: task.to_string(), ..Origin::default() }
}

fn all() -> HistoryQuery {
    HistoryQuery::default()
}

fn grep(pattern: &str) -> HistoryQuery {
    HistoryQuery { grep: Some(pattern.into()), ..all() }
}

fn times(batches: &[LogBatch]) -> Vec<u64> {
    batches.iter().flat_map(|batch| &batch.lines).map(|line| line.at).collect()
}

impl Node {
    fn new(limits: Limits) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let logs = Arc::new(Logs::default());
        let history = Arc::new(History::new(&dir.path().join("history"), limits));
        Self { archiver: Archiver::new(history.clone(), logs.clone()), dir, logs, history }
    }

    /// Forgets all that is in memory.
    fn restart(&mut self) {
        self.history = Arc::new(History::new(&self.dir.path().join("history"), self.history.limits));
        self.archiver = Archiver::new(self.history.clone(), self.logs.clone());
    }

    /// Lines whose text begins with their time, and has `filler` digits that do not compress well.
    fn write(&self, service: &str, task: u8, times: impl IntoIterator<Item = u64>, filler: usize) {
        let container = ContainerId([task; 32]);
        let path = self.dir.path().join(format!("{task}/log"));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut text = String::new();
        for at in times {
            let noise = hex::encode((0..filler / 2).map(|_| rand::random::<u8>()).collect::<Vec<_>>());
            let time = jiff::Timestamp::from_nanosecond(at.into()).unwrap();
            text += &format!("{{\"log\":\"line {at} {noise}\\n\",\"stream\":\"stdout\",\"time\":\"{time}\"}}\n");
        }
        OpenOptions::new().create(true).append(true).open(&path).unwrap().write_all(text.as_bytes()).unwrap();
        let log = LiveLog { container, origin: origin(service, task), path, max_size: 1, state: LogState::Growing };
        self.logs.0.lock().insert(container, log);
    }

    fn remove(&self, task: u8) {
        let mut logs = self.logs.0.lock();
        let log = logs.get_mut(&ContainerId([task; 32])).unwrap();
        let trash = self.dir.path().join(format!("trash{task}"));
        fs::rename(log.path.parent().unwrap(), &trash).unwrap();
        log.path = trash.join("log");
        log.state = LogState::Removed;
    }

    fn archive(&mut self) {
        while self.archiver.round(NOW, &|| 0).unwrap() == Pace::Behind {}
    }

    fn start(&self, query: HistoryQuery) -> BoxStream<'static, io::Result<LogBatch>> {
        self.history.search(self.logs.clone(), query.clone(), query.check().unwrap(), || NOW).unwrap()
    }

    async fn search(&self, query: HistoryQuery) -> Vec<LogBatch> {
        self.start(query).try_collect().await.unwrap()
    }

    async fn times(&self, query: HistoryQuery) -> Vec<u64> {
        times(&self.search(query).await)
    }

    fn segments(&self, service: &str) -> Vec<PathBuf> {
        paths_in(&self.history.root.join("logs").join(service)).unwrap()
    }
}

#[tokio::test]
async fn archived_and_live_lines_of_all_tasks_are_merged_by_time() {
    let mut node = Node::new(Limits::default());
    node.write("web", 1, [1, 4, 7], 0);
    node.write("db", 2, [2, 5], 0);
    node.archive();
    node.write("web", 3, [3, 6, 9], 0);
    node.write("web", 1, [8], 0);
    node.remove(1);
    assert_eq!(node.times(all()).await, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    node.archive();
    assert_eq!(node.logs.list().len(), 2);
    assert_eq!(node.times(all()).await, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(node.times(HistoryQuery { service: Some("db".into()), ..all() }).await, [2, 5]);
    assert_eq!(node.times(HistoryQuery { since: Some(4), until: Some(6), ..all() }).await, [4, 5, 6]);
    assert_eq!(node.times(HistoryQuery { tail: Some(2), ..grep("^line [1-7] $") }).await, [6, 7]);
    assert_eq!(node.times(HistoryQuery { stacks: vec!["blog".into()], ..all() }).await, [0; 0]);
    assert_eq!(node.times(HistoryQuery { node_id: "later".into(), ..all() }).await, [0; 0]);
}

#[tokio::test]
async fn a_crash_at_any_byte_of_a_write_loses_and_repeats_no_line() {
    for cut in 1.. {
        let mut node = Node::new(Limits::default());
        node.write("web", 1, [1, 2], 0);
        node.archive();
        let segment = node.segments("web").remove(0);
        let before = segment.metadata().unwrap().len();
        node.write("web", 1, [3, 4], 0);
        node.archive();
        if before + cut > segment.metadata().unwrap().len() {
            assert!(cut > block::HEADER as u64);
            break;
        }
        OpenOptions::new().write(true).open(&segment).unwrap().set_len(before + cut).unwrap();
        node.restart();
        assert_eq!(node.times(all()).await, [1, 2, 3, 4], "{cut}");
        node.archive();
        node.logs.release(ContainerId([1; 32]));
        let found = node.search(all()).await;
        assert_eq!((times(&found), found[0].missing.len()), (vec![1, 2, 3, 4], 0), "{cut}");
    }
}

#[tokio::test]
async fn rotations_and_an_interrupted_deletion_repeat_no_line() {
    let mut node = Node::new(Limits::default());
    let [log, rotated] = ["1/log", "1/log.1"].map(|name| node.dir.path().join(name));
    node.write("web", 1, [1], 0);
    node.archive();
    node.write("web", 1, [2], 0);
    fs::rename(&log, rotated).unwrap();
    node.write("web", 1, [3], 0);
    node.archive();
    fs::remove_file(log).unwrap();
    node.remove(1);
    node.restart();
    assert_eq!(node.times(all()).await, [1, 2, 3]);
    node.archive();
    assert_eq!(node.times(all()).await, [1, 2, 3]);
}

#[tokio::test]
async fn a_follower_gets_each_line_once_also_of_a_task_that_came_and_went() {
    let mut node = Node::new(Limits::default());
    node.write("web", 1, [1], 0);
    node.archive();
    let mut batches = node.start(HistoryQuery { follow: true, ..all() });
    let mut seen = Vec::new();
    let mut until = async |last: u64| {
        while !seen.contains(&last) {
            seen.extend(times(&[batches.next().await.unwrap().unwrap()]));
        }
        seen.clone()
    };
    assert_eq!(until(1).await, [1]);
    node.write("web", 1, [2], 0);
    node.write("web", 2, [3], 0);
    [1, 2].into_iter().for_each(|task| node.remove(task));
    node.archive();
    until(2).await;
    until(3).await;
    node.write("web", 3, [4], 0);
    let mut seen = until(4).await;
    seen.sort_unstable();
    assert_eq!(seen, [1, 2, 3, 4]);
}

#[tokio::test]
async fn more_overlapping_blocks_than_fit_in_memory_are_still_sorted() {
    let mut node = Node::new(Limits::default());
    let tasks = 80;
    let lines = 16;
    for task in 0..tasks {
        let mut block = lines::Lines::default();
        (0..lines).for_each(|n| block.push(1 + n * tasks + task, false, &[b'x'; 16 << 10]));
        let cursor = tail::Cursor { last: block.span().unwrap().latest, ..Default::default() };
        let block = block::encode(ContainerId([0; 32]), &origin("web", 0), &block, cursor).unwrap();
        node.history.with_catalog(&*node.logs, |catalog| catalog.append(&origin("web", 0), &block, |_| false)).unwrap();
    }
    node.restart();
    assert_eq!(node.times(all()).await, (1..=tasks * lines).collect::<Vec<_>>());
}

#[tokio::test]
async fn noise_evicts_only_itself_and_time_evicts_all() {
    let mut node = Node::new(Limits { size: 1 << 20, ..Limits::default() });
    node.write("quiet", 1, [1], 0);
    node.write("noisy", 2, 10..2000, 2000);
    [1, 2].into_iter().for_each(|task| node.remove(task));
    node.archive();
    assert_eq!(node.times(grep("^line (1|10|1999) ")).await, [1, 1999]);
    assert!(crate::disk::used(&node.history.root) <= 1 << 20);
    assert_eq!(node.archiver.round(Timestamp(7 * DAY), &|| 0).unwrap(), Pace::Quiet);
    assert_eq!(node.archiver.round(Timestamp(7 * DAY + 1), &|| 0).unwrap(), Pace::Unused);
    assert_eq!(paths_in(&node.history.root.join("logs")).unwrap(), [""; 0].map(PathBuf::from));
}

#[tokio::test]
async fn lines_that_the_archive_has_removed_are_shown_while_their_container_has_them() {
    let mut node = Node::new(Limits::default());
    for at in [1, 2] {
        node.write("web", 1, [at], 0);
        node.archive();
        node.restart();
    }
    node.write("web", 1, [3], 0);
    for left in [1, 0] {
        node.history.with_catalog(&*node.logs, |catalog| catalog.remove_oldest("web")).unwrap();
        assert_eq!((node.times(all()).await, node.segments("web").len()), (vec![1, 2, 3], left));
    }
}

#[tokio::test]
async fn a_full_disk_takes_the_archive_and_holds_no_removed_log() {
    let mut node = Node::new(Limits::default());
    node.write("web", 1, [1], 0);
    node.remove(1);
    node.archive();
    node.write("web", 2, [2], 0);
    node.write("web", 3, [3], 0);
    node.remove(2);
    node.archiver.round(NOW, &|| 1 << 20).unwrap();
    assert_eq!((node.times(all()).await, node.segments("web").len()), (vec![3], 0));
    node.remove(3);
    node.archive();
    assert_eq!(node.times(all()).await, [3]);
}

#[tokio::test]
async fn a_damaged_block_is_named_and_the_others_are_read() {
    let mut node = Node::new(Limits::default());
    for task in [1, 2] {
        node.write("web", task, [task.into()], 0);
        node.remove(task);
    }
    node.archive();
    let segment = node.segments("web").remove(0);
    let mut bytes = fs::read(&segment).unwrap();
    assert_eq!(zstd::decode_all(&bytes[..]).unwrap(), b"line 1 \nline 2 \n");
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(segment, bytes).unwrap();
    let found = node.search(all()).await;
    assert_eq!((times(&found), found[0].missing.len()), (vec![1], 1));
}

#[test]
fn a_crash_loop_keeps_its_first_cause_once_until_it_expires() {
    let node = Node::new(Limits::default());
    let failure = |number: u64| Failure {
        origin: Origin { task_id: number.to_string(), ..origin("web", 0) },
        at: Timestamp(number),
        reason: Reason::other(format!("cause {number}")),
        exit_code: Some(1),
        is_restart: false,
        health_output: String::new(),
        lines: vec!["x".repeat(10_000)],
        repeats: 0,
    };
    [0].into_iter().chain(0..150).for_each(|number| node.history.record_failure(&failure(number)).unwrap());
    let found = |query: HistoryQuery| node.history.failures(&query, query.check().unwrap().as_ref()).unwrap().failures;
    let kept = found(all());
    assert!(kept.len() < 150 && kept[0].reason == failure(0).reason);
    assert_eq!(kept.iter().map(|one| 1 + one.repeats).sum::<u64>(), 150);
    assert_eq!(found(grep("cause 149")), [failure(149)]);
    node.history.expire_failures(Timestamp(7 * DAY + 148)).unwrap();
    assert_eq!(found(all()), [failure(149)]);
}

#[test]
fn load_is_kept_in_steps_for_a_week() {
    let mut node = Node::new(Limits::default());
    let point = |task, memory| (origin("web", task), LoadPoint { cpu: 100, memory });
    for (seconds, points) in
        [(0, vec![point(1, 10), point(2, 30)]), (10, vec![]), (300, vec![point(1, 60)]), (600, vec![])]
    {
        node.history.record_load(Timestamp(seconds * 1000), points).unwrap();
    }
    node.restart();
    let series = |step_seconds| {
        let found = node.history.load(&HistoryQuery { step_seconds, ..all() }, Timestamp(DAY)).unwrap();
        found.services.into_values().flatten().collect::<Vec<_>>()
    };
    let load = |cpu, memory, peak_memory| StepLoad { cpu, memory, peak_memory };
    assert_eq!(series(0), [(0, load(100, 20, 30)), (300, load(100, 60, 60))]);
    assert_eq!(series(1200), [(0, load(50, 20, 60))]);
    node.history.expire_load(Timestamp(8 * DAY - 1)).unwrap();
    assert_eq!(series(0).len(), 2);
    node.history.expire_load(Timestamp(8 * DAY)).unwrap();
    assert_eq!(series(0), []);
}

#[test]
fn requests_are_summed_for_each_step_also_on_a_node_without_tasks() {
    let mut node = Node::new(Limits::default());
    let Origin { node_id, stack, service, .. } = origin("web", 1);
    for (seconds, status) in [(0, 200), (10, 503), (300, 200), (600, 200)] {
        let mut counts = skep_proto::model::traffic::Counts::default();
        counts.count(status, Duration::from_millis(20));
        let key = super::LoadKey { node_id: node_id.clone(), stack: stack.clone(), service: service.clone() };
        node.history.record_requests(key, &counts);
        node.history.record_load(Timestamp(seconds * 1000), Vec::new()).unwrap();
    }
    node.restart();
    let series = |query: HistoryQuery| {
        let found = node.history.load(&query, Timestamp(DAY)).unwrap().requests.into_values().flatten();
        found.map(|(at, counts)| (at, counts.requests(), counts.failures())).collect::<Vec<_>>()
    };
    assert_eq!(series(all()), [(0, 2, 1), (300, 1, 0)]);
    assert_eq!(series(HistoryQuery { step_seconds: 1200, ..all() }), [(0, 3, 1)]);
    assert_eq!(series(HistoryQuery { stacks: vec!["other".into()], ..all() }), []);
}
