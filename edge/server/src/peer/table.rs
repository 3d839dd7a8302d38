//! The table of active peer connections, with at most one per node.
//!
//! If two nodes dial each other, the connection dialed by the smaller node id wins, so both sides agree
//! without negotiating. If one side dials twice, the newer connection wins, because a node dials only after
//! losing the old one. A connection from an older incarnation is refused. A direct connection always beats a
//! relayed one.
//!
//! A restarted node must wait for its previous connection to close, which takes at most the peer timeout. If
//! that connection keeps receiving data, two processes are running on clones of one data directory. The newer
//! process is refused, because its data may be stale.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peer::Refusal;
use tokio::sync::{mpsc, watch};
use types::collections::SortedMap;
use types::{Incarnation, Instant, NodeId};

use super::{CloseRequest, Command, EnqueueError, Keepalive};

/// If the old connection receives data this long after a contender appeared, its process is alive. Data sent
/// before a crash would have arrived sooner.
const ALIVE_AFTER: Duration = Duration::from_secs(1);

/// The handle to an active connection.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// The connection number, unique within this process.
    pub(super) connection: u64,
    pub(super) incarnation: Incarnation,
    /// The peer's advertised address.
    pub(super) address: String,
    pub(super) dialled_by: NodeId,
    pub(super) is_relayed: bool,
    /// Whether the peer offers to relay connections.
    pub(super) relays: bool,
    pub(super) commands: CommandSender,
    pub(super) close: mpsc::Sender<CloseRequest>,
    /// Closes once the connection has delivered its final events.
    pub(super) done: watch::Receiver<()>,
    pub(super) last_received: LastReceived,
}

impl Entry {
    /// A connection with a full queue is not quiet, and can do without the command.
    fn keepalive(&self, command: Keepalive) {
        drop(self.commands.send(vec![Command::Keepalive(command)]));
    }
}

/// The sending half of a connection's command queue.
#[derive(Clone, Debug)]
pub(super) struct CommandSender {
    sender: mpsc::Sender<Vec<Command>>,
    /// Number of queued commands, across all batches.
    queued: Arc<AtomicUsize>,
    capacity: usize,
}

/// The receiving half of a connection's command queue.
#[derive(Debug)]
pub(super) struct CommandReceiver {
    receiver: mpsc::Receiver<Vec<Command>>,
    queued: Arc<AtomicUsize>,
}

impl CommandSender {
    /// Creates a queue for up to `capacity` commands. `capacity` must be at least 1.
    pub(super) fn new(capacity: usize) -> (Self, CommandReceiver) {
        // Batches are never empty, so the channel cannot fill before the command limit is reached.
        let (sender, receiver) = mpsc::channel(capacity);
        let queued = Arc::<AtomicUsize>::default();
        (Self { sender, queued: Arc::clone(&queued), capacity }, CommandReceiver { receiver, queued })
    }

    fn send(&self, commands: Vec<Command>) -> Result<(), (EnqueueError, Vec<Command>)> {
        let count = commands.len();
        if count == 0 {
            return Ok(());
        }
        if self.queued.fetch_add(count, Ordering::Relaxed) + count > self.capacity {
            self.queued.fetch_sub(count, Ordering::Relaxed);
            return Err((EnqueueError::Full, commands));
        }
        self.sender.try_send(commands).map_err(|error| {
            self.queued.fetch_sub(count, Ordering::Relaxed);
            match error {
                mpsc::error::TrySendError::Closed(commands) => (EnqueueError::NotConnected, commands),
                mpsc::error::TrySendError::Full(commands) => (EnqueueError::Full, commands),
            }
        })
    }
}

impl CommandReceiver {
    /// Waits for the next batch. Returns `None` once the queue is closed and empty. Cancel safe.
    pub(super) async fn recv(&mut self) -> Option<Vec<Command>> {
        let commands = self.receiver.recv().await?;
        self.queued.fetch_sub(commands.len(), Ordering::Relaxed);
        Some(commands)
    }

    /// Returns the next batch without waiting.
    pub(super) fn try_recv(&mut self) -> Option<Vec<Command>> {
        let commands = self.receiver.try_recv().ok()?;
        self.queued.fetch_sub(commands.len(), Ordering::Relaxed);
        Some(commands)
    }

    /// Rejects further commands. Queued ones can still be received.
    pub(super) fn close(&mut self) {
        self.receiver.close();
    }
}

/// When a connection last received data.
#[derive(Clone, Debug, Default)]
pub(super) struct LastReceived(Arc<AtomicU64>);

impl LastReceived {
    pub(super) fn set(&self, now: Instant) {
        self.0.store(now.0, Ordering::Relaxed);
    }

    fn get(&self) -> Instant {
        Instant(self.0.load(Ordering::Relaxed))
    }
}

/// Another process that claims the id of a node that is still connected.
#[derive(Clone, Copy, Debug)]
struct Contender {
    incarnation: Incarnation,
    /// Number of the existing connection.
    blocked_by: u64,
    first_seen: Instant,
}

/// What to do with a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Accept,
    /// Accept it and close the existing one with this reason.
    Replace(Refusal),
    Refuse(Refusal),
}

/// The active connection of each connected node.
#[derive(Debug)]
pub(super) struct ConnectionTable {
    entries: Mutex<SortedMap<NodeId, Entry>>,
    contenders: Mutex<SortedMap<NodeId, Contender>>,
    /// Notified on every change to `entries`.
    changes: watch::Sender<()>,
}

impl ConnectionTable {
    pub(super) fn new() -> Self {
        Self { entries: Mutex::default(), contenders: Mutex::default(), changes: watch::Sender::new(()) }
    }

    fn entries(&self) -> MutexGuard<'_, SortedMap<NodeId, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a connection to `node`. If it replaces another, closes that one and returns its entry.
    pub(super) fn register(&self, node: NodeId, new: Entry, now: Instant) -> Result<Option<Entry>, Refusal> {
        let mut entries = self.entries();
        if let Some(old) = entries.get(&node).filter(|old| is_other_process(old, &new)) {
            // A quiet connection would take seconds to show whether its process still runs.
            old.keepalive(Keepalive::Watch);
            return Err(self.refuse_contender(node, old, new.incarnation, now));
        }
        let replaced = match arbitrate(entries.get(&node), &new) {
            Decision::Refuse(refusal) => return Err(refusal),
            Decision::Accept => None,
            Decision::Replace(refusal) => entries.remove(&node).inspect(|old| {
                let detail = "replaced by another connection to the same node".to_owned();
                // A failed send means that it is already closing.
                drop(old.close.try_send(CloseRequest { refusal, detail }));
            }),
        };
        entries.insert(node, new);
        drop(entries);
        self.changes.send_replace(());
        Ok(replaced)
    }

    /// Chooses the refusal for a new process while the old one is connected: `Duplicate` if the old one is
    /// provably alive, otherwise `Connected` (retry later).
    fn refuse_contender(&self, node: NodeId, old: &Entry, incarnation: Incarnation, now: Instant) -> Refusal {
        let mut contenders = self.contenders.lock().unwrap_or_else(PoisonError::into_inner);
        let known = contenders.get(&node).copied();
        let known =
            known.filter(|known| (known.incarnation, known.blocked_by) == (incarnation, old.connection));
        match known {
            None => {
                contenders
                    .insert(node, Contender { incarnation, blocked_by: old.connection, first_seen: now });
                Refusal::AlreadyConnected
            }
            Some(known) if old.last_received.get() >= known.first_seen.plus(ALIVE_AFTER) => {
                Refusal::Duplicate
            }
            Some(_) => Refusal::AlreadyConnected,
        }
    }

    /// Asks every connection to close.
    pub(super) fn close_all(&self, refusal: Refusal, detail: &str) {
        for entry in self.entries().values() {
            // A failed send means that it is already closing.
            drop(entry.close.try_send(CloseRequest { refusal, detail: detail.to_owned() }));
        }
    }

    /// Removes a closed connection, unless it was already replaced.
    pub(super) fn deregister(&self, node: NodeId, connection: u64) {
        let mut entries = self.entries();
        if entries.get(&node).is_some_and(|entry| entry.connection == connection) {
            entries.remove(&node);
            drop(entries);
            self.contenders.lock().unwrap_or_else(PoisonError::into_inner).remove(&node);
            self.changes.send_replace(());
        }
    }

    /// Queues all of `commands` for `node`, or none. A full queue closes the connection.
    pub(super) fn send(
        &self,
        node: NodeId,
        commands: Vec<Command>,
    ) -> Result<(), (EnqueueError, Vec<Command>)> {
        let entries = self.entries();
        let Some(entry) = entries.get(&node) else { return Err((EnqueueError::NotConnected, commands)) };
        let sent = entry.commands.send(commands);
        if let Err((EnqueueError::Full, _)) = &sent {
            let detail = "the send queue is full".to_owned();
            drop(entry.close.try_send(CloseRequest { refusal: Refusal::Busy, detail }));
        }
        sent
    }

    pub(super) fn report_silent(&self, silent: NodeId) {
        for (_, entry) in self.entries().iter().filter(|(node, _)| **node != silent) {
            entry.keepalive(Keepalive::ReportSilent(silent));
        }
    }

    pub(super) fn suspect(&self, node: NodeId) {
        if let Some(entry) = self.entries().get(&node) {
            entry.keepalive(Keepalive::Suspect);
        }
    }

    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.entries().contains_key(&node)
    }

    pub(super) fn is_direct(&self, node: NodeId) -> bool {
        self.entries().get(&node).is_some_and(|entry| !entry.is_relayed)
    }

    pub(super) fn relayed_count(&self) -> usize {
        self.entries().values().filter(|entry| entry.is_relayed).count()
    }

    /// The peers to ask for a tunnel to `node`. Empty if it is connected.
    pub(super) fn relays_to(&self, node: NodeId) -> Vec<NodeId> {
        let entries = self.entries();
        if entries.contains_key(&node) {
            return Vec::new();
        }
        entries.iter().filter(|(_, entry)| entry.relays && !entry.is_relayed).map(|(id, _)| *id).collect()
    }

    /// Waits until there is no connection to `node`.
    pub(super) async fn wait_disconnected(&self, node: NodeId) {
        self.wait_while(|| self.is_connected(node)).await;
    }

    /// Waits until there is no direct connection to `node`.
    pub(super) async fn wait_not_direct(&self, node: NodeId) {
        self.wait_while(|| self.is_direct(node)).await;
    }

    async fn wait_while(&self, condition: impl Fn() -> bool) {
        let mut changes = self.changes.subscribe();
        while condition() {
            // Cannot fail: the table owns the sender.
            drop(changes.changed().await);
        }
    }
}

/// Whether the new connection comes from a different process that is not an older incarnation. Clones of a
/// stopped node's directory share an incarnation, so the address is compared too.
fn is_other_process(old: &Entry, new: &Entry) -> bool {
    new.incarnation > old.incarnation || (new.incarnation == old.incarnation && new.address != old.address)
}

fn arbitrate(old: Option<&Entry>, new: &Entry) -> Decision {
    let Some(old) = old else { return Decision::Accept };
    if new.incarnation < old.incarnation {
        return Decision::Refuse(Refusal::Superseded);
    }
    if (new.is_relayed, new.dialled_by) <= (old.is_relayed, old.dialled_by) {
        Decision::Replace(Refusal::AlreadyConnected)
    } else {
        Decision::Refuse(Refusal::AlreadyConnected)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn entry(connection: u64, incarnation: u64, dialled_by: u128) -> (Entry, mpsc::Receiver<CloseRequest>) {
        let (commands, _) = CommandSender::new(1);
        let (close, close_rx) = mpsc::channel(1);
        let (_, done) = watch::channel(());
        let incarnation = Incarnation(incarnation);
        let dialled_by = NodeId(dialled_by);
        let last_received = LastReceived::default();
        let address = String::new();
        (
            Entry {
                connection,
                incarnation,
                address,
                dialled_by,
                is_relayed: false,
                relays: true,
                commands,
                close,
                done,
                last_received,
            },
            close_rx,
        )
    }

    fn active_connection(table: &ConnectionTable) -> Option<u64> {
        table.entries().values().next().map(|entry| entry.connection)
    }

    fn replaced(result: Result<Option<Entry>, Refusal>) -> Option<u64> {
        result.unwrap().map(|entry| entry.connection)
    }

    #[test]
    fn both_sides_keep_the_same_connection_after_simultaneous_dials() {
        // Each node dialed one connection, and each side may see the two in either order.
        for order in [[1, 2], [2, 1]] {
            let table = ConnectionTable::new();
            let node = NodeId(9);
            for id in order {
                let result = table.register(node, entry(id as u64, 5, id).0, Instant(0));
                assert_eq!(result.is_ok(), id == 1 || order[0] == 2);
            }
            assert_eq!(active_connection(&table), Some(1));
        }
    }

    #[test]
    fn newer_incarnation_is_accepted_once_the_old_connection_closes() {
        let table = ConnectionTable::new();
        let now = Instant(0);
        let node = NodeId(9);
        assert_eq!(replaced(table.register(node, entry(1, 5, 1).0, now)), None);
        assert_eq!(table.register(node, entry(2, 4, 1).0, now).unwrap_err(), Refusal::Superseded);
        let connect_newer = |at| table.register(node, entry(3, 6, 9).0, at).unwrap_err();
        assert_eq!(connect_newer(now), Refusal::AlreadyConnected);
        // The old connection is silent, so it will eventually time out.
        assert_eq!(connect_newer(now.plus(3 * ALIVE_AFTER)), Refusal::AlreadyConnected);
        table.deregister(node, 1);
        assert_eq!(replaced(table.register(node, entry(3, 6, 9).0, now)), None);
        let redialed = replaced(table.register(node, entry(4, 6, 9).0, now));
        assert_eq!(redialed, Some(3), "a redial replaces the previous connection");
        table.deregister(node, 1);
        assert_eq!(active_connection(&table), Some(4));
        table.deregister(node, 4);
        assert_eq!(active_connection(&table), None);
    }

    #[test]
    fn second_live_process_with_the_same_node_id_is_refused() {
        let table = ConnectionTable::new();
        let node = NodeId(9);
        let first_seen = Instant(0).plus(Duration::from_secs(100));
        let (old, mut close_rx) = entry(1, 5, 1);
        let last_received = old.last_received.clone();
        table.register(node, old, Instant(0)).unwrap();
        let connect_newer =
            |incarnation| table.register(node, entry(2, incarnation, 9).0, first_seen).unwrap_err();
        assert_eq!(connect_newer(6), Refusal::AlreadyConnected);
        // Data that was already in flight does not prove that the old process is alive.
        last_received.set(first_seen.plus(ALIVE_AFTER / 2));
        assert_eq!(connect_newer(6), Refusal::AlreadyConnected);
        last_received.set(first_seen.plus(ALIVE_AFTER));
        assert_eq!(connect_newer(6), Refusal::Duplicate);
        assert_eq!(
            connect_newer(7),
            Refusal::AlreadyConnected,
            "each contender is timed from its own first attempt"
        );
        // The same incarnation at another address is another process too.
        let other_address = || Entry { address: "elsewhere:1".to_owned(), ..entry(2, 5, 9).0 };
        assert_eq!(table.register(node, other_address(), first_seen).unwrap_err(), Refusal::AlreadyConnected);
        assert_eq!(table.register(node, other_address(), first_seen).unwrap_err(), Refusal::Duplicate);
        assert!(close_rx.try_recv().is_err() && active_connection(&table) == Some(1));
    }

    #[tokio::test]
    async fn wait_disconnected_wakes_on_deregister() {
        let table = ConnectionTable::new();
        let node = NodeId(9);
        table.register(node, entry(1, 5, 1).0, Instant(0)).unwrap();
        let disconnected = table.wait_disconnected(node);
        tokio::pin!(disconnected);
        assert!(tokio::time::timeout(std::time::Duration::ZERO, &mut disconnected).await.is_err());
        table.deregister(node, 1);
        disconnected.await;
    }
}
