//! INV-47: a topic is created only on its owning vnode, and no two vnodes own the same name at once.
//!
//! A vnode rejects names outside its token range. The checks are therefore that topics are created within
//! that range, that a multi-vnode ring assigns token ranges before any creation, and that token ranges never
//! overlap.

use metadata::vnode::Ownership;
use types::{TokenRange, VnodeId};

use super::{Violation, ensure};

/// Checks a topic's token against the vnode's ownership at creation, in a ring of `vnodes` vnodes.
pub fn created_on_owner(
    topic: &str,
    token: u32,
    vnode: VnodeId,
    ownership: Ownership,
    vnodes: usize,
) -> Result<(), Violation> {
    let is_assigned = ownership != Ownership::All || vnodes <= 1;
    ensure(is_assigned && ownership.covers(token), "INV-47", || {
        format!(
            "{topic} (token {token}) was created on vnode {vnode}, which owns {ownership:?} in a ring of \
             {vnodes}"
        )
    })
}

/// Checks that the token ranges of two vnodes do not overlap.
pub fn disjoint(one: (VnodeId, TokenRange), other: (VnodeId, TokenRange)) -> Result<(), Violation> {
    let overlap = one.1.covers(other.1.upto) || other.1.covers(one.1.upto);
    ensure(!overlap, "INV-47", || format!("token ranges {one:?} and {other:?} overlap"))
}
