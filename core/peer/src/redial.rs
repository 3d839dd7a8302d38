//! Decides when a node dials a peer again, directly or through a relay.
//!
//! A peer that has not answered for some seconds is *absent*. The absent peers share about two dials a second, so a
//! lost zone costs no more than a lost node. They are still found at once:
//!
//! - A node that starts dials all the others itself.
//! - When an absent peer answers, all absent peers are dialed. After a partition, the first connection across it thus
//!   brings back all those of its two ends, and each of these does the same.

use std::time::Duration;

use types::collections::SortedSet;
use types::{Backoff, NodeId, Rng};

const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) };
/// The retries after which the backoff has reached its maximum.
const ABSENT_AFTER_RETRIES: u32 = 6;
/// What each absent peer adds to the longest delay between two dials of any of them.
const DIAL_SHARE: Duration = Duration::from_secs(1);
/// The same for tunnels, each of which costs the relay a handshake.
const TUNNEL_SHARE: Duration = Duration::from_secs(2);
/// The head start of direct dialing.
const TUNNEL_DELAY: Duration = Duration::from_secs(1);
/// Relays that are tried in quick succession, because only some may reach the peer.
const QUICK_TUNNELS: u32 = 20;

/// The absent peers of one node.
#[derive(Debug, Default)]
pub struct Redial {
    absent: SortedSet<NodeId>,
}

impl Redial {
    /// The count of failed tunnels to go on from when an absent peer has answered. It leaves three quick attempts.
    pub const TUNNEL_RETRIES_AFTER_RETURN: u32 = QUICK_TUNNELS - 3;

    /// The delay after a lost connection or a transient refusal.
    pub fn after_answer(retries: u32, rng: &mut Rng) -> Duration {
        BACKOFF.jittered(retries, rng)
    }

    /// The delay after a dial that nothing answered. `node` is `None` for a seed that has never been reached.
    pub fn after_silence(&mut self, node: Option<NodeId>, retries: u32, rng: &mut Rng) -> Duration {
        self.absent.extend(node.filter(|_| retries >= ABSENT_AFTER_RETRIES));
        if node.is_some_and(|node| self.absent.contains(&node)) {
            jittered(self.shared(DIAL_SHARE).max(BACKOFF.max), rng)
        } else {
            BACKOFF.jittered(retries, rng)
        }
    }

    /// The delay before every attempt at a tunnel. The connection of the lower id would replace the other, so it goes
    /// first.
    #[must_use]
    pub fn before_tunnel(local: NodeId, node: NodeId) -> Duration {
        if local < node { TUNNEL_DELAY } else { TUNNEL_DELAY * 3 / 2 }
    }

    /// The further delay after a tunnel that has failed.
    pub fn after_failed_tunnel(&self, node: NodeId, retries: u32, rng: &mut Rng) -> Duration {
        if retries < QUICK_TUNNELS || !self.absent.contains(&node) {
            return Duration::ZERO;
        }
        jittered(self.shared(TUNNEL_SHARE), rng).saturating_sub(TUNNEL_DELAY)
    }

    /// Call when `node` has connected, has refused a connection, or is no longer dialed. Returns whether it was absent.
    /// In the first two cases, that must end all delays after a silence or a failed tunnel.
    pub fn remove(&mut self, node: NodeId) -> bool {
        self.absent.remove(&node)
    }

    fn shared(&self, share: Duration) -> Duration {
        share.saturating_mul(u32::try_from(self.absent.len()).unwrap_or(u32::MAX))
    }
}

fn jittered(max: Duration, rng: &mut Rng) -> Duration {
    Backoff { initial: max, max }.jittered(0, rng)
}

#[cfg(test)]
mod tests {
    use types::Instant;

    use super::*;

    const SECOND: u64 = 1_000_000;

    /// The time, target and kind of all dials within ten minutes, if `count` peers refuse TCP connections.
    fn dials(count: u128) -> Vec<(u64, NodeId, bool)> {
        let mut redial = Redial::default();
        let mut rng = Rng::new(1);
        let mut due = SortedSet::new();
        for node in (1..=count).map(NodeId) {
            due.extend([(Instant(0), node, false, 0), (Instant(SECOND), node, true, 0)]);
        }
        let mut dials = Vec::new();
        while let Some((now, node, is_tunnel, retries)) = due.pop_first().filter(|due| due.0.0 < 600 * SECOND)
        {
            dials.push((now.0, node, is_tunnel));
            let delay = if is_tunnel {
                redial.after_failed_tunnel(node, retries, &mut rng) + Redial::before_tunnel(NodeId(0), node)
            } else {
                redial.after_silence(Some(node), retries, &mut rng)
            };
            due.insert((now.plus(delay), node, is_tunnel, retries + 1));
        }
        dials
    }

    #[test]
    fn any_number_of_lost_nodes_costs_under_three_dials_a_second_after_a_minute() {
        for count in [1, 3, 8, 33, 100, 333] {
            let dials = dials(count);
            for minute in 1..10 {
                let in_minute = dials.iter().filter(|(at, ..)| at / (60 * SECOND) == minute).count();
                assert!(in_minute < 3 * 60, "{in_minute} dials to {count} nodes in minute {minute}");
            }
        }
    }

    /// An empty node without seeds waits 8 s for a dial before it creates a cluster of its own.
    #[test]
    fn each_of_a_few_lost_nodes_is_dialed_every_five_seconds() {
        let direct = dials(5).into_iter().filter(|(_, node, is_tunnel)| *node == NodeId(1) && !is_tunnel);
        let times: Vec<u64> = direct.map(|(at, ..)| at).collect();
        assert!(times.len() > 120 && times.windows(2).all(|pair| pair[1] - pair[0] <= 5 * SECOND));
    }

    #[test]
    fn only_the_return_of_an_absent_peer_ends_the_delays() {
        let mut redial = Redial::default();
        let mut rng = Rng::new(1);
        redial.after_silence(Some(NodeId(1)), ABSENT_AFTER_RETRIES - 1, &mut rng);
        redial.after_silence(Some(NodeId(2)), ABSENT_AFTER_RETRIES, &mut rng);
        assert_eq!([1, 2, 2].map(|node| redial.remove(NodeId(node))), [false, true, false]);
    }
}
