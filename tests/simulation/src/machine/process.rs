//! A daemon's process: a runtime whose tasks and clock move only when the simulation lets them.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

pub struct Process {
    runtime: Runtime,
    /// The time that has passed for it, and that it has not seen yet.
    owed: Duration,
    pub pace: Pace,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// Its timers run at this percentage of the true speed.
    Runs(u32),
    /// As after `SIGSTOP`: when it continues, all timers that are due expire at once.
    Paused,
    /// As in a suspended virtual machine: it will not know that time has passed.
    Suspended,
}

impl Pace {
    pub const TRUE: Self = Self::Runs(100);
}

impl Process {
    pub fn start(main: impl Future<Output = ()> + Send + 'static) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
        runtime.spawn(main);
        Ok(Self { runtime, owed: Duration::ZERO, pace: Pace::TRUE })
    }

    /// Lets `time` pass.
    pub fn run(&mut self, time: Duration) {
        match self.pace {
            Pace::Runs(speed) => {
                let owed = std::mem::take(&mut self.owed);
                self.runtime.block_on(async {
                    if !owed.is_zero() {
                        tokio::time::advance(owed).await;
                    }
                    tokio::time::sleep(time * speed / 100).await;
                });
            }
            Pace::Paused => self.owed += time,
            Pace::Suspended => {}
        }
    }
}
