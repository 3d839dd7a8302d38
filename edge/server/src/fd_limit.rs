//! The file descriptor limit, and the portion of it reserved for segment replicas.
//!
//! The soft limit is often 1024, too low for a few hundred ranges and clients. Raising it to the hard limit
//! needs no privileges, so the broker does so at every startup.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use types::limits;

/// Raises the soft limit to the hard limit and returns the limit now in effect.
pub(crate) fn raise() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum && setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok() {
        return maximum.unwrap_or(u64::MAX);
    }
    current.unwrap_or(u64::MAX)
}

/// Maximum number of open segment replicas: a quarter of `limit`, which leaves the rest for sockets.
pub(crate) fn open_replicas_max(limit: u64) -> usize {
    let quarter = usize::try_from(limit / 4).unwrap_or(usize::MAX);
    quarter.clamp(limits::OPEN_REPLICAS_MIN, limits::OPEN_REPLICAS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_raised_and_replica_budget_is_bounded() {
        let limit = raise();
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!((current, limit), (maximum, maximum.unwrap_or(u64::MAX)));
        assert_eq!(open_replicas_max(1024), 256);
        assert_eq!(
            (open_replicas_max(0), open_replicas_max(u64::MAX)),
            (limits::OPEN_REPLICAS_MIN, limits::OPEN_REPLICAS_MAX)
        );
    }
}
