//! The timer thread: it handles the events of all peers that are due, and sleeps until the next one.

use std::time::Duration;

use super::{
    send::send_messages,
    shared::{Shared, count},
};
use crate::peer::Outbox;

/// Bounds of the minimum delay between two scans of the peers.
const MIN_TICK: Duration = Duration::from_millis(10);
const MAX_TICK: Duration = Duration::from_millis(250);

/// Runs until the device is stopped.
pub fn run(shared: &Shared) {
    // A twentieth of the shortest protocol constant, so that the timers are accurate to 5 % even if tests shorten them.
    let shortest = shared.timers.rekey_timeout.min(shared.timers.keepalive);
    let tick = (shortest / 20).clamp(MIN_TICK, MAX_TICK);
    loop {
        shared.timer_wakeup.begin_scan();
        let mut due = None;
        let table = shared.table.load_full();
        for remote in table.by_slot.values() {
            let mut out = Outbox::new();
            let dropped = {
                let mut core = remote.core.lock();
                shared.with_env(|env| core.tick(env, &mut out));
                due = [due, core.next_due()].into_iter().flatten().min();
                core.take_dropped()
            };
            count(&shared.counters.queue_dropped, dropped);
            send_messages(shared, remote, &out);
        }
        drop(table);
        let next = shared.timer_wakeup.end_scan(due);
        if !shared.wait(None, Some(tick)) {
            return;
        }
        let left = next.map(|next| next.saturating_sub(shared.now()));
        if !shared.wait(Some(shared.timer_wakeup.event()), left) {
            return;
        }
    }
}
