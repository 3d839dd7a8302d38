//! C-13: a leader-only command takes effect only while its proposer leads the vnode.
//!
//! For this control plane rule, the simulator takes each term's leader from the replicas' own roles, and
//! identifies commands by their effects rather than by what the entry claims. It also proposes recognisable
//! commands with a stale term and checks that they are rejected.

use types::{NodeId, RaftIndex, Term, VnodeId};

use super::{Violation, ensure};

/// Name prefix of the topics proposed with a stale term.
pub const NAME_PREFIX: &str = "c13-";

/// Checks that `node`, which proposed an applied entry, was the leader of that entry's term.
pub fn proposed_by_leader(
    (group, index, term): (VnodeId, RaftIndex, Term),
    node: NodeId,
    leader: Option<NodeId>,
) -> Result<(), Violation> {
    ensure(leader == Some(node), "C-13", || {
        format!(
            "a command from {node} took effect in {group} at entry {index} of {term:?}, whose leader was \
             {leader:?}"
        )
    })
}

/// Checks that no topic proposed with a stale term exists.
pub fn stale_term_rejected<'a>(mut names: impl Iterator<Item = &'a str>) -> Result<(), Violation> {
    match names.find(|name| name.starts_with(NAME_PREFIX)) {
        None => Ok(()),
        Some(name) => Err(Violation::new("C-13", format!("{name} was created with a stale term"))),
    }
}
