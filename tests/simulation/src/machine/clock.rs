//! A machine's time of day. Its timers do not depend on it, as those of Linux do not.

use skep_proto::model::Timestamp;

use crate::sys;

#[derive(Debug, Clone, Copy)]
pub struct WallClock {
    /// The true time at which it was set, and what it showed then, in milliseconds.
    set_at: i64,
    showed: i64,
    /// In percent of the true speed.
    speed: i64,
}

impl WallClock {
    pub const TRUE: Self = Self { set_at: 0, showed: 0, speed: 100 };

    pub fn now(self) -> Timestamp {
        Timestamp((self.showed + (true_time() - self.set_at) * self.speed / 100).unsigned_abs())
    }

    /// The clock after a jump, running at another speed.
    pub fn changed(self, jump_ms: i64, speed: i64) -> Self {
        Self { set_at: true_time(), showed: self.now().0.cast_signed() + jump_ms, speed }
    }
}

fn true_time() -> i64 {
    (sys::EPOCH + sys::elapsed()).as_millis() as i64
}
