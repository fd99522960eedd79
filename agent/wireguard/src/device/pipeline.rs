//! A pipeline for batches of packets: several threads process the jobs in parallel, and the jobs are finished one at a
//! time in the order in which they were added.
//!
//! ```text
//! reader: fills a job --push--> Waiting | InProgress | Done --finish, in order--> spare
//! ```
//!
//! The reader is the thread that fills jobs, the workers are the others. All of them execute the next possible step
//! ([`Pipeline::step`]): finish the first job if it is processed and no other thread is finishing jobs, else process
//! the first waiting job. So a reader without workers handles each job completely, and no thread waits for another one
//! while there is work. Workers sleep until the reader wakes them, which costs a system call: the reader does so only
//! if it knows that there is more to read.
//!
//! The pipeline is bounded: if all jobs are in use, the reader processes jobs itself, and waits if there are none to
//! process. No job is dropped.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};

/// The two stages of each job.
pub trait Stages<J> {
    /// Runs on several threads at the same time, in any order.
    fn process(&self, job: &mut J);

    /// Runs for one job at a time, in order. It has to leave the job empty, because the job is reused.
    fn finish(&self, job: &mut J);
}

/// See the module documentation.
pub struct Pipeline<J> {
    state: Mutex<State<J>>,
    /// There is a step for a worker, or the pipeline is closed.
    work_ready: Condvar,
    /// There is a free slot or a step for the reader.
    has_space: Condvar,
    limit: usize,
}

struct State<J> {
    /// The first job is the next to be finished.
    slots: VecDeque<Slot<J>>,
    /// The number of the first slot.
    first: u64,
    spare: Vec<J>,
    /// A thread is finishing jobs.
    is_finishing: bool,
    /// The reader waits for `has_space`.
    is_reader_waiting: bool,
    /// Workers that sleep, and how many of them have been woken.
    sleeping_workers: usize,
    woken_workers: usize,
    is_closed: bool,
}

enum Slot<J> {
    Waiting(J),
    /// A thread processes the job.
    InProgress,
    /// None if the thread that processed the job panicked.
    Done(Option<J>),
}

impl<J> Pipeline<J> {
    /// A pipeline with at most `limit` jobs.
    pub fn new(limit: usize) -> Pipeline<J> {
        let state = State {
            slots: VecDeque::with_capacity(limit),
            first: 0,
            spare: vec![],
            is_finishing: false,
            is_reader_waiting: false,
            sleeping_workers: 0,
            woken_workers: 0,
            is_closed: false,
        };
        Pipeline { state: Mutex::new(state), work_ready: Condvar::new(), has_space: Condvar::new(), limit }
    }

    /// Returns an empty job, either reused or new. If too many jobs are in the pipeline, it processes some of them and
    /// waits.
    pub fn empty_job(&self, stages: &impl Stages<J>, new: impl FnOnce() -> J) -> J {
        loop {
            let mut state = self.state.lock();
            if state.slots.len() < self.limit {
                return state.spare.pop().unwrap_or_else(new);
            }
            drop(state);
            self.wake_worker();
            if !self.step(stages) {
                self.wait();
            }
        }
    }

    /// Waits until there is a free slot or the first job can be finished.
    fn wait(&self) {
        let mut state = self.state.lock();
        while state.slots.len() >= self.limit && !state.can_finish() {
            state.is_reader_waiting = true;
            self.has_space.wait(&mut state);
        }
        state.is_reader_waiting = false;
    }

    /// Appends a filled job. It does not wake a worker: see [`Pipeline::wake_worker`].
    pub fn push(&self, job: J) {
        self.state.lock().slots.push_back(Slot::Waiting(job));
    }

    /// Wakes a worker if one sleeps and a job is waiting.
    pub fn wake_worker(&self) {
        let mut state = self.state.lock();
        if state.sleeping_workers > state.woken_workers && state.waiting().is_some() {
            state.woken_workers += 1;
            drop(state);
            self.work_ready.notify_one();
        }
    }

    /// Executes the next possible step. False if there is none for this thread.
    pub fn step(&self, stages: &impl Stages<J>) -> bool {
        let mut state = self.state.lock();
        if state.can_finish() {
            state.is_finishing = true;
            drop(state);
            self.finish_jobs(stages);
            return true;
        }
        let Some(at) = state.waiting() else { return false };
        let Slot::Waiting(mut job) = std::mem::replace(&mut state.slots[at], Slot::InProgress) else { return false };
        let mut guard = JobGuard { pipeline: self, number: state.first + at as u64, done: None };
        drop(state);
        stages.process(&mut job);
        guard.done = Some(job);
        true
    }

    /// Executes all possible steps. False if there were none.
    pub fn drain(&self, stages: &impl Stages<J>) -> bool {
        let mut has_worked = false;
        while self.step(stages) {
            has_worked = true;
        }
        has_worked
    }

    /// Finishes jobs in order until the first one is not processed yet.
    fn finish_jobs(&self, stages: &impl Stages<J>) {
        let mut finishing = Finishing { pipeline: self, is_over: false };
        let mut finished = None;
        while let Some(job) = finishing.next(finished) {
            finished = job.map(|mut job| {
                stages.finish(&mut job);
                job
            });
        }
    }

    /// Runs a worker until the pipeline is closed.
    pub fn run_worker(&self, stages: &impl Stages<J>) {
        while self.is_open() {
            while self.step(stages) {}
            let mut state = self.state.lock();
            state.sleeping_workers += 1;
            while state.woken_workers == 0 && !state.can_finish() && state.waiting().is_none() && !state.is_closed {
                self.work_ready.wait(&mut state);
            }
            state.sleeping_workers -= 1;
            state.woken_workers = state.woken_workers.saturating_sub(1);
        }
    }

    fn is_open(&self) -> bool {
        !self.state.lock().is_closed
    }

    /// Stops the workers after their current step. The remaining jobs are left to the reader.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.work_ready.notify_all();
    }
}

impl<J> State<J> {
    fn can_finish(&self) -> bool {
        !self.is_finishing && matches!(self.slots.front(), Some(Slot::Done(_)))
    }

    /// The first job that no thread processes yet.
    fn waiting(&self) -> Option<usize> {
        self.slots.iter().position(|slot| matches!(slot, Slot::Waiting(_)))
    }
}

/// Marks a job as done when it goes out of scope, also after a panic.
struct JobGuard<'a, J> {
    pipeline: &'a Pipeline<J>,
    number: u64,
    done: Option<J>,
}

impl<J> Drop for JobGuard<'_, J> {
    fn drop(&mut self) {
        let mut state = self.pipeline.state.lock();
        let at = (self.number - state.first) as usize;
        state.slots[at] = Slot::Done(self.done.take());
        if state.is_reader_waiting && state.can_finish() {
            self.pipeline.has_space.notify_one();
        }
    }
}

/// The exclusive right to finish jobs. It is released when it goes out of scope, also after a panic.
struct Finishing<'a, J> {
    pipeline: &'a Pipeline<J>,
    is_over: bool,
}

impl<J> Finishing<'_, J> {
    /// The next job that can be finished, if any. `finished` is the previous one, which can be reused.
    fn next(&mut self, finished: Option<J>) -> Option<Option<J>> {
        let mut state = self.pipeline.state.lock();
        state.spare.extend(finished);
        if !matches!(state.slots.front(), Some(Slot::Done(_))) {
            // The check of the first slot and the release of the right happen under one lock. Otherwise a thread that
            // marks the first job as done in between would assume that another thread finishes it.
            state.is_finishing = false;
            self.is_over = true;
            return None;
        }
        let Some(Slot::Done(job)) = state.slots.pop_front() else { return None };
        state.first += 1;
        if state.is_reader_waiting {
            self.pipeline.has_space.notify_one();
        }
        Some(job)
    }
}

impl<J> Drop for Finishing<'_, J> {
    fn drop(&mut self) {
        if !self.is_over {
            self.pipeline.state.lock().is_finishing = false;
        }
    }
}

#[cfg(test)]
mod tests;
