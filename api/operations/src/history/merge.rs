//! Merges sorted streams of lines by time. It holds one batch of each.

use std::collections::{BTreeSet, VecDeque};

use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, StreamExt};
use skep_proto::model::history::{Line, LogBatch, MissingNode, Origin};
use tokio::sync::mpsc;

use super::Batches;

/// The lines of `feeds` until each is caught up or ends, sorted by time; of those only the last `tail`. With `later`, the
/// rest of the feeds and of those that it adds follow as they arrive.
pub(super) fn by_time(feeds: Vec<Batches>, tail: Option<usize>, later: Option<BoxStream<'static, Batches>>) -> Batches {
    let (sender, mut merged) = mpsc::channel(1);
    skep_io::task::spawn(async move {
        let output = Output {
            to: sender.clone(),
            batch: LogBatch::default(),
            tail: tail.map(|length| Tail { length, lines: VecDeque::new() }),
        };
        tokio::select! {
            _ = run(feeds, output, later) => {}
            () = sender.closed() => {}
        }
    });
    stream::poll_fn(move |context| merged.poll_recv(context)).boxed()
}

struct Feed {
    batches: Batches,
    origins: Vec<Origin>,
    lines: VecDeque<Line>,
    is_caught_up: bool,
}

struct Output {
    to: mpsc::Sender<LogBatch>,
    batch: LogBatch,
    tail: Option<Tail>,
}

struct Tail {
    length: usize,
    /// The latest lines.
    lines: VecDeque<(Origin, Line)>,
}

/// `None` when the client has left.
async fn run(feeds: Vec<Batches>, mut output: Output, later: Option<BoxStream<'static, Batches>>) -> Option<()> {
    let feed = |batches: Batches| Feed {
        batches: batches.fuse().boxed(),
        origins: Vec::new(),
        lines: VecDeque::new(),
        is_caught_up: false,
    };
    let mut feeds: Vec<Feed> = feeds.into_iter().map(feed).collect();
    output.batch.missing = join_all(feeds.iter_mut().map(Feed::fill)).await.concat();
    let head = |(number, feed): (usize, &Feed)| Some((feed.lines.front()?.at, number));
    let mut heads: BTreeSet<(u64, usize)> = feeds.iter().enumerate().filter_map(head).collect();
    while let Some((_, number)) = heads.pop_first() {
        let feed = &mut feeds[number];
        let line = feed.lines.pop_front()?;
        output.push(&feed.origins[line.origin], line).await?;
        if feed.lines.is_empty() && !feed.is_caught_up {
            // The next match may take a while.
            output.flush().await?;
            output.batch.missing.extend(feed.fill().await);
        }
        heads.extend(head((number, feed)));
    }
    for (origin, line) in output.tail.take().into_iter().flat_map(|tail| tail.lines) {
        output.push(&origin, line).await?;
    }
    output.batch.is_caught_up = true;
    output.flush().await?;
    let Some(later) = later else { return Some(()) };
    let mut rest = as_they_arrive(feeds, later);
    while let Some(batch) = rest.next().await {
        output.batch = batch;
        output.batch.is_caught_up = false;
        output.flush().await?;
    }
    Some(())
}

fn as_they_arrive(feeds: Vec<Feed>, later: BoxStream<'static, Batches>) -> Batches {
    stream::iter(feeds).map(|feed| feed.batches).chain(later).flatten_unordered(None).boxed()
}

impl Feed {
    /// Waits for past lines. Returns the reports of missing parts.
    async fn fill(&mut self) -> Vec<MissingNode> {
        let mut missing = Vec::new();
        while self.lines.is_empty() && !self.is_caught_up {
            let batch = self.batches.next().await.unwrap_or_else(LogBatch::caught_up);
            missing.extend(batch.missing);
            self.origins = batch.origins;
            self.lines = batch.lines.into();
            self.is_caught_up = batch.is_caught_up;
        }
        missing
    }
}

impl Output {
    async fn push(&mut self, origin: &Origin, line: Line) -> Option<()> {
        if let Some(Tail { length, lines }) = &mut self.tail {
            lines.push_back((origin.clone(), line));
            lines.drain(..lines.len().saturating_sub(*length));
            return Some(());
        }
        self.batch.push(origin, line);
        if self.batch.is_full() { self.flush().await } else { Some(()) }
    }

    async fn flush(&mut self) -> Option<()> {
        if self.batch.lines.is_empty() && self.batch.missing.is_empty() && !self.batch.is_caught_up {
            return Some(());
        }
        self.to.send(std::mem::take(&mut self.batch)).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(node: &str, times: &[u64]) -> LogBatch {
        let mut batch = LogBatch::default();
        let origin = Origin { node: node.into(), ..Origin::default() };
        times.iter().for_each(|at| batch.push(&origin, Line::new(*at, false, b"")));
        batch
    }

    fn feeds() -> Vec<Batches> {
        let down = LogBatch::lacking(MissingNode { node: "c".into(), ..MissingNode::default() });
        let a =
            vec![lines("a", &[1, 4]), LogBatch::default(), lines("a", &[5]), LogBatch::caught_up(), lines("a", &[9])];
        let b = vec![lines("b", &[2, 3, 6]), LogBatch::caught_up()];
        [a, b, vec![down]].map(|batches| stream::iter(batches).boxed()).into()
    }

    async fn shown(batches: Batches) -> String {
        let mut words = Vec::new();
        for batch in batches.collect::<Vec<_>>().await {
            words.extend(batch.missing.iter().map(|missing| format!("-{}", missing.node)));
            words.extend(batch.lines.iter().map(|line| format!("{}{}", batch.origins[line.origin].node, line.at)));
            if batch.is_caught_up {
                words.push("|".to_owned());
            }
        }
        words.join(" ")
    }

    #[tokio::test]
    async fn past_lines_are_sorted_and_a_missing_node_is_named() {
        assert_eq!(shown(by_time(feeds(), None, None)).await, "-c a1 b2 b3 a4 a5 b6 |");
    }

    #[tokio::test]
    async fn a_tail_counts_the_lines_of_all_nodes_and_later_ones_follow() {
        let later = || Some(stream::empty().boxed());
        assert_eq!(shown(by_time(feeds(), Some(2), later())).await, "-c a5 b6 | a9");
        assert_eq!(shown(by_time(feeds(), Some(0), later())).await, "-c | a9");
    }
}
