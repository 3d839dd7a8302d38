//! Decides what each event batch takes from the disk, peer and client queues.
//!
//! Every batch takes from all three, whichever of them woke the core. A busy disk or busy clients would
//! otherwise hold up Raft heartbeats and replication, and the node would look dead to its peers.

use std::time::Duration;

use broker::Volume;
use storage::disk::Completion;
use tokio::sync::mpsc::Receiver;

use super::backlog::Backlog;
use super::{Input, PEER_BATCHES_MAX, PeerInput};

/// Maximum items taken from a queue at once.
const BATCH_MAX: usize = 256;
/// Client input stays in its queue while the backlog has this many events, which applies backpressure.
const BACKLOG_MAX: usize = 4096;
const CLIENT_TIME_MIN: Duration = Duration::from_millis(1);
const CLIENT_TIME_MAX: Duration = Duration::from_millis(20);

/// How much a batch took from the disk and peer queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Taken {
    completions: usize,
    peer_batches: usize,
}

impl Taken {
    /// How long the batch may start client requests, after it has `spent` this long on everything else.
    ///
    /// Requests cause disk and peer events. While those queue up, clients therefore get only an equal share.
    pub(super) fn client_time(self, spent: Duration) -> Duration {
        let is_behind = self.completions >= BATCH_MAX || self.peer_batches >= PEER_BATCHES_MAX;
        if is_behind { spent.clamp(CLIENT_TIME_MIN, CLIENT_TIME_MAX) } else { CLIENT_TIME_MAX }
    }
}

/// The receiving ends of the core's queues.
pub(super) struct Intake {
    pub(super) disk: Queue<(Volume, Completion)>,
    pub(super) peers: Queue<PeerInput>,
    clients: Queue<Input>,
    pub(super) backlog: Backlog,
}

pub(super) struct Queue<T> {
    receiver: Receiver<T>,
    /// The items for the current batch.
    pub(super) taken: Vec<T>,
}

impl Intake {
    pub(super) fn new(
        disk: Receiver<(Volume, Completion)>,
        peers: Receiver<PeerInput>,
        clients: Receiver<Input>,
    ) -> Self {
        let disk = Queue::new(disk);
        let peers = Queue::new(peers);
        let clients = Queue::new(clients);
        Self { disk, peers, clients, backlog: Backlog::default() }
    }

    /// Waits for any input. Returns `false` once all client handles are dropped and their input is handled.
    /// The other queues outlive the core. Cancel safe.
    pub(super) async fn wait(&mut self) -> bool {
        if !self.backlog.is_empty() {
            return true;
        }
        tokio::select! {
            biased;
            is_open = self.clients.wait() => is_open,
            _ = self.disk.wait() => true,
            _ = self.peers.wait() => true,
        }
    }

    /// Takes the batch's disk and peer input.
    pub(super) fn take(&mut self) -> Taken {
        Taken { completions: self.disk.take(), peer_batches: self.peers.take() }
    }

    /// Moves client input to the backlog.
    pub(super) fn take_clients(&mut self) {
        if self.backlog.len() < BACKLOG_MAX {
            self.clients.take();
        }
        self.clients.taken.drain(..).for_each(|input| self.backlog.push(input));
    }

    /// The numbers of client inputs and of disk completions that wait for a later batch.
    pub(super) fn depths(&self) -> (usize, usize) {
        (self.clients.receiver.len() + self.backlog.len(), self.disk.receiver.len())
    }
}

impl<T> Queue<T> {
    fn new(receiver: Receiver<T>) -> Self {
        Self { receiver, taken: Vec::new() }
    }

    async fn wait(&mut self) -> bool {
        self.receiver.recv_many(&mut self.taken, BATCH_MAX).await > 0
    }

    fn take(&mut self) -> usize {
        while self.taken.len() < BATCH_MAX
            && let Ok(item) = self.receiver.try_recv()
        {
            self.taken.push(item);
        }
        self.taken.len()
    }
}

#[cfg(test)]
mod tests {
    use broker::Event;
    use storage::disk::{JobId, Output};

    use super::*;
    use crate::driver::Queues;

    #[tokio::test]
    async fn every_batch_takes_from_every_queue_while_all_stay_full() {
        let Queues { inputs, completions, peers, .. } = Queues::new();
        let mut intake = Intake::new(completions.1, peers.1, inputs.1);
        let completion = || Completion::new(JobId(0), Ok(Output::Done));
        for _ in 0..2 * BACKLOG_MAX / BATCH_MAX {
            while completions.0.try_send((Volume::Log, completion())).is_ok() {}
            while peers.0.try_send(PeerInput::Events(Vec::new())).is_ok() {}
            while inputs.0.try_send(Input::Event(Event::Timer)).is_ok() {}
            assert!(intake.wait().await);
            assert_eq!(intake.take(), Taken { completions: BATCH_MAX, peer_batches: PEER_BATCHES_MAX });
            intake.take_clients();
            assert!(intake.backlog.pop().is_some() && intake.backlog.len() < BACKLOG_MAX + BATCH_MAX);
            intake.disk.taken.clear();
            intake.peers.taken.clear();
        }
        drop(inputs.0);
        while intake.wait().await {
            intake.take_clients();
            assert!(intake.backlog.pop().is_some(), "busy disks hide that the clients are gone");
        }
        assert_eq!(intake.depths().0, 0);
    }

    #[test]
    fn clients_get_bounded_time_and_only_an_equal_share_while_other_queues_are_full() {
        let millis = |completions, peer_batches| {
            let taken = Taken { completions, peer_batches };
            [0, 5, 500].map(|spent| taken.client_time(Duration::from_millis(spent)).as_millis())
        };
        assert_eq!(millis(BATCH_MAX - 1, PEER_BATCHES_MAX - 1), [20, 20, 20]);
        assert_eq!(millis(BATCH_MAX, 0), [1, 5, 20]);
        assert_eq!(millis(0, PEER_BATCHES_MAX), [1, 5, 20]);
    }
}
