//! Divides the file descriptor limit among storage and the ports, so that none can take what another needs.
//!
//! The soft limit is often 1024, too low for a few hundred ranges and clients. Raising it to the hard limit
//! needs no privileges, so the broker does so at every startup.

use std::sync::LazyLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use types::limits;

/// For cached directories, direct writes, journals, the Raft log, reader threads and the runtimes.
const OTHER_FILES: usize = 192;
/// The disk scheduler runs no more than this many metadata jobs together.
const METADATA_JOBS_MAX: usize = 256;
/// The ports get this many even if the limit is too low for that, because a node without them is useless.
const SOCKETS_MIN: usize = 128;
/// Stands in for an unlimited number of descriptors.
const SOCKETS_MAX: usize = 1 << 24;
/// The share beyond which the peer port and the HTTP ports reach their own limits of 1,024 connections.
const SMALL_PORT_SOCKETS_MAX: usize = 1170;

/// The shares of this process. The first use raises the limit.
pub static SHARES: LazyLock<Shares> = LazyLock::new(|| Shares::of(raise()));

/// How many descriptors each use may hold.
#[derive(Clone, Copy, Debug)]
pub struct Shares {
    pub limit: u64,
    pub replicas: usize,
    /// Creations, fences, seals and checkpoints that run together. Each may hold two further descriptors.
    pub(crate) metadata_jobs: usize,
    /// Half of the peers' share. The other half is left for authenticated and outbound connections.
    pub(crate) peer_handshakes: PortShare,
    /// For each of the two ports.
    pub http: PortShare,
    pub(crate) clients: PortShare,
}

/// The number of sockets that a listener may have open.
#[derive(Clone, Copy, Debug)]
pub struct PortShare(pub(crate) usize);

impl Shares {
    fn of(limit: u64) -> Self {
        let all = usize::try_from(limit).unwrap_or(usize::MAX);
        let replicas = (all / 4).clamp(limits::OPEN_REPLICAS_MIN, limits::OPEN_REPLICAS_MAX);
        let metadata_jobs = (replicas / 4).min(METADATA_JOBS_MAX);
        let files = replicas + 2 * metadata_jobs + OTHER_FILES;
        let sockets = all.saturating_sub(files).clamp(SOCKETS_MIN, SOCKETS_MAX);
        let small = (sockets / 10).min(SMALL_PORT_SOCKETS_MAX);
        let [peer_handshakes, http, clients] = [small / 2, small, sockets - 3 * small].map(PortShare);
        Self { limit, replicas, metadata_jobs, peer_handshakes, http, clients }
    }
}

impl PortShare {
    pub(crate) const UNLIMITED: Self = Self(SOCKETS_MAX);

    /// Lowers a connection limit to fit. An eighth of the sockets stays free to accept, refuse and evict.
    pub(crate) fn connections_max(self, configured: Option<usize>) -> usize {
        (self.0 - (self.0 / 8).max(2)).min(configured.unwrap_or(usize::MAX))
    }
}

/// Raises the soft limit to the hard limit and returns the limit now in effect.
fn raise() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum && setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok() {
        return maximum.unwrap_or(u64::MAX);
    }
    current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_raised() {
        let limit = raise();
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!((current, limit), (maximum, maximum.unwrap_or(u64::MAX)));
    }

    #[test]
    fn shares_fit_in_the_limit_and_every_port_can_serve() {
        for limit in (0..70_000).chain([u64::MAX]) {
            let Shares { replicas, metadata_jobs, peer_handshakes, http, clients, .. } = Shares::of(limit);
            let files = OTHER_FILES + replicas + 2 * metadata_jobs;
            let sum = files + 2 * peer_handshakes.0 + 2 * http.0 + clients.0;
            assert!(sum as u64 <= limit.max(512), "{sum} of {limit}");
            assert!((limits::OPEN_REPLICAS_MIN..=limits::OPEN_REPLICAS_MAX).contains(&replicas));
            for port in [peer_handshakes, http, clients] {
                assert!((4..port.0).contains(&port.connections_max(None)), "{port:?} of {limit}");
            }
        }
    }

    #[test]
    fn shares_are_as_documented() {
        let row = |Shares { replicas, clients, http, .. }| {
            [replicas, clients.connections_max(Some(10_000)), http.connections_max(None)]
        };
        let rows = [1024, 4096, 20_000].map(Shares::of).map(row);
        assert_eq!(rows, [[256, 277, 39], [1024, 1453, 207], [4096, 10_000, 1024]]);
    }
}
