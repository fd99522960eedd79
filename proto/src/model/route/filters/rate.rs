//! Limits on the requests of one client.

use std::time::Duration;

const MAX_RATES: usize = 4;
const MAX_COUNT: u32 = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Rate {
    /// Between two requests, on average.
    pub interval: Duration,
    /// Requests that may come at once.
    pub burst: u32,
}

/// Reads a list of `COUNT/UNIT [burst COUNT]`.
pub fn parse(text: &str) -> Option<Vec<Rate>> {
    text.split(',').map(rate).collect::<Option<Vec<_>>>().filter(|all| all.len() <= MAX_RATES)
}

fn rate(text: &str) -> Option<Rate> {
    let number = |text: &str| text.trim().parse().ok().filter(|count| (1..=MAX_COUNT).contains(count));
    let (average, burst) = text.split_once(" burst ").map_or((text, None), |(average, burst)| (average, Some(burst)));
    let (count, unit) = average.split_once('/')?;
    let seconds = match unit.trim() {
        "s" => 1,
        "m" | "min" => 60,
        "h" => 3600,
        _ => return None,
    };
    Some(Rate { interval: Duration::from_secs(seconds) / number(count)?, burst: number(burst.unwrap_or(count))? })
}
