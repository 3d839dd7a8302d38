//! Waits for room in one user's account, in FIFO order. Users never queue behind each other.

use std::time::Duration;

use broker::budget::{Account, Charge};

/// How often the first in a queue checks for room. Polling keeps wake-ups off the path of every request.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub struct Share {
    pub account: Account,
    turn: tokio::sync::Mutex<()>,
}

impl Share {
    pub(super) fn new(account: Account) -> Self {
        Self { account, turn: tokio::sync::Mutex::default() }
    }

    /// Takes `bytes` if there is room that nobody is waiting for.
    pub(crate) fn try_take(&self, bytes: usize) -> Option<Charge> {
        if self.account.is_contended() { None } else { self.account.try_take(bytes) }
    }

    /// Waits for `bytes`. Cancel safe. To avoid deadlock, the caller must hold no other part of this pool.
    pub async fn take(&self, bytes: usize) -> Charge {
        if let Some(charge) = self.try_take(bytes) {
            return charge;
        }
        let _waiting = self.account.wait();
        let _turn = self.turn.lock().await;
        loop {
            if let Some(charge) = self.account.try_take(bytes) {
                return charge;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use broker::budget::Pool;
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_user_queues_in_order_and_delays_no_other() {
        let mut pool = Pool::new(100);
        let [greedy, other] = ["greedy", "other"].map(|user| Share::new(pool.account(user)));
        let first = greedy.take(40).await;
        let mut second = Box::pin(greedy.take(40));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(greedy.take(1).now_or_never().is_none(), "it jumped the queue");
        assert!(other.take(20).now_or_never().is_some());
        drop(first);
        let _second = second.await;
        assert_eq!((pool.usage().used, pool.usage().waiting), (40, 0));
    }
}
