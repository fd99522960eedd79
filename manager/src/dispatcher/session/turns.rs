//! Sessions take their steps in turns, and other tasks run between two of them. Otherwise a change that concerns all
//! nodes would queue all their steps ahead of heartbeats, Raft and the API.

use tokio::sync::Semaphore;

use super::dirty::DirtyCell;

pub struct Turns {
    all: Semaphore,
    /// For sessions with orders. A rolling update keeps all sessions busy, and each start and stop would wait for them.
    orders: Semaphore,
}

impl Turns {
    pub fn new(threads: usize) -> Self {
        Self { all: Semaphore::new(threads), orders: Semaphore::new(threads) }
    }

    pub async fn wait(&self, cell: &DirtyCell) {
        let with_orders = async {
            cell.wait_for_orders().await;
            self.orders.acquire().await
        };
        let _turn = tokio::select! {
            biased;
            turn = self.all.acquire() => turn,
            turn = with_orders => turn,
        };
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::mpsc;

    use super::super::dirty::{Backlog, Delay};
    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_steps_and_a_session_that_gets_orders_overtakes_the_rest() {
        let turns = Arc::new(Turns::new(1));
        let (stepped, mut steps) = mpsc::channel(1000);
        let cells: Vec<_> = (0..1000).map(|_| Arc::new(DirtyCell::new(&Backlog::default()))).collect();
        for (number, cell) in cells.iter().cloned().enumerate() {
            let turns = Arc::clone(&turns);
            let stepped = stepped.clone();
            cell.mark(Delay::Urgent, |dirty| dirty.cluster = true);
            tokio::spawn(async move {
                turns.wait(&cell).await;
                stepped.try_send(number).unwrap();
            });
        }
        drop(stepped);
        let mut order = Vec::new();
        while let Some(number) = steps.recv().await {
            order.push(number);
            if order.len() == 100 {
                cells[999].mark(Delay::Orders, |dirty| dirty.own.extend([1]));
            }
        }
        let place = order.iter().position(|number| *number == 999).unwrap();
        assert!((100..200).contains(&place), "{place}");
        order.remove(place);
        assert_eq!(order, (0..999).collect::<Vec<_>>());
    }
}
