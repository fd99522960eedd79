//! Several threads in one pipeline: order, limits, panics and shutdown.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Barrier,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use super::*;

/// Records finished jobs. What `process` does depends on the number of the job.
struct Record<'a> {
    finished: Mutex<Vec<usize>>,
    in_progress: AtomicUsize,
    max_in_progress: AtomicUsize,
    process: &'a (dyn Fn(usize) + Sync),
}

fn record(process: &(dyn Fn(usize) + Sync)) -> Record<'_> {
    Record { finished: Mutex::default(), in_progress: 0.into(), max_in_progress: 0.into(), process }
}

impl Stages<usize> for Record<'_> {
    fn process(&self, job: &mut usize) {
        (self.process)(*job);
    }

    fn finish(&self, job: &mut usize) {
        self.finished.lock().push(*job);
        self.in_progress.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Acts as the reader: adds jobs with these numbers.
fn fill(pipeline: &Pipeline<usize>, record: &Record<'_>, mut numbers: impl Iterator<Item = usize>) {
    loop {
        let mut job = pipeline.empty_job(record, || 0);
        let Some(number) = numbers.next() else { return };
        job.clone_from(&number);
        let now = record.in_progress.fetch_add(1, Ordering::Relaxed) + 1;
        record.max_in_progress.fetch_max(now, Ordering::Relaxed);
        pipeline.wake_worker();
        pipeline.push(job);
    }
}

/// Work of different length for each number.
fn uneven(number: usize) {
    for i in 0..number.wrapping_mul(7919) % 5000 {
        std::hint::black_box(i);
    }
}

#[test]
fn jobs_are_finished_in_order_for_any_number_of_workers() {
    for workers in 0..4 {
        let pipeline = Pipeline::new(2 * workers + 1);
        let record = record(&uneven);
        thread::scope(|scope| {
            for _ in 0..workers {
                scope.spawn(|| pipeline.run_worker(&record));
            }
            for burst in 0..100 {
                fill(&pipeline, &record, burst * 50..(burst + 1) * 50);
                // Workers fall asleep between bursts of packets and are woken again.
                pipeline.drain(&record);
            }
            pipeline.close();
        });
        pipeline.drain(&record);
        assert_eq!(*record.finished.lock(), (0..5000).collect::<Vec<_>>());
        // One more job may be counted while it moves from the pipeline to `finish`.
        assert!(
            record.max_in_progress.load(Ordering::Relaxed) <= 2 * workers + 2,
            "{workers}: {:?}",
            record.max_in_progress
        );
    }
}

#[test]
fn finished_jobs_wait_for_earlier_ones_and_fill_the_pipeline() {
    let started = Barrier::new(2);
    let may_end = Barrier::new(2);
    let slow = |number| {
        if number == 0 {
            started.wait();
            may_end.wait();
        }
    };
    let pipeline = Pipeline::new(3);
    let record = record(&slow);
    record.in_progress.store(3, Ordering::Relaxed);
    pipeline.push(0);
    thread::scope(|scope| {
        let slow = scope.spawn(|| pipeline.step(&record));
        started.wait();
        for number in 1..3 {
            pipeline.push(number);
        }
        assert!(pipeline.drain(&record));
        assert_eq!(*record.finished.lock(), [], "the first job is still in progress");
        assert!(!pipeline.step(&record), "there is no step, and the call does not wait");
        let reader = scope.spawn(|| pipeline.empty_job(&record, || 7));
        may_end.wait();
        assert!(slow.join().unwrap());
        reader.join().unwrap();
    });
    pipeline.drain(&record);
    assert_eq!(*record.finished.lock(), [0, 1, 2]);
}

#[test]
fn a_panic_loses_only_the_job_in_progress() {
    let bad = |number| assert!(number % 10 != 3, "a test's panic");
    for workers in [0, 2] {
        let pipeline = Pipeline::new(2 * workers + 1);
        let record = record(&bad);
        // The guard of each thread restarts its loop in the same way.
        let again = |mut run: Box<dyn FnMut() + '_>| while catch_unwind(AssertUnwindSafe(&mut run)).is_err() {};
        thread::scope(|scope| {
            for _ in 0..workers {
                scope.spawn(|| again(Box::new(|| pipeline.run_worker(&record))));
            }
            let mut numbers = 0..100;
            again(Box::new(|| {
                pipeline.drain(&record);
                fill(&pipeline, &record, &mut numbers);
                pipeline.drain(&record);
            }));
            pipeline.close();
        });
        pipeline.drain(&record);
        let finished = record.finished.lock().clone();
        let rest: Vec<usize> = (0..100).filter(|number| number % 10 != 3).collect();
        assert_eq!(finished, rest);
    }
}

#[test]
fn workers_stop_when_the_pipeline_is_closed_and_no_job_is_lost() {
    let pipeline = Pipeline::new(8);
    let record = record(&uneven);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..3).map(|_| scope.spawn(|| pipeline.run_worker(&record))).collect();
        fill(&pipeline, &record, 0..1000);
        pipeline.close();
        pipeline.drain(&record);
        workers.into_iter().for_each(|worker| worker.join().unwrap());
    });
    assert_eq!(*record.finished.lock(), (0..1000).collect::<Vec<_>>());
    assert!(!pipeline.step(&record));
}
