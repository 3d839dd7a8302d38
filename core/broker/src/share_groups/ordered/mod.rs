//! Share groups with `malachi.key.order=true`, which get each key's records one at a time and in order.
//!
//! ```text
//! serving node                      leader of the topic's vnode                 Raft
//! sessions ── AcquireInOrder ─────▶ leader ─▶ queue ─▶ lookahead ─ LockRecords ─▶ locks
//!          ── SettleInOrder ──────▶                 └▶ deadlines ─ EndLocks ────▶ locks and runs
//! scan     ◀─ ReadKeys, Wake ──────
//! ```
//!
//! Invariants:
//! - A record is granted only if it is the first unfinished one of its key.
//! - A grant leaves only once its lock is committed, and the lock ends in the same entry that stores its outcome.
//! - Everything in the leader's memory follows from the replicated state and the records, or only delays a grant or a
//!   timeout. So it can be dropped at any time.
//!
//! The leader asks the fetching node for hashes of the keys ahead, so records still bypass it, and a collision only
//! delays a record. A new leader reads them again. It cannot read the key of a dead record that compaction has removed,
//! so that key may go on before the dead letter is written.
//!
//! The serving node names each lock, so it can withdraw a grant whose reply was lost. If it is paused after a grant, it
//! returns the records once half of their lock has passed. A new leader gives each stored lock one more duration.
//!
//! The look-ahead leaves room for the group's quiet partitions, so that a stuck key stops only its own, and for the
//! user's other groups. A fetch gets at most its member's share of the deliverable records, or one poll would take
//! every key.
//!
//! The look-ahead also reads when a record is due: see [`delay`]. So an unordered group with a delay has its records
//! chosen here too, as if none had a key. Its locks stay in the leader's memory.

pub(crate) mod calls;
mod deadlines;
pub(super) mod delay;
pub(super) mod leader;
mod lookahead;
mod queue;
mod scan;
mod status;
pub(super) mod turns;

pub(super) use self::queue::OrderedQueue;
