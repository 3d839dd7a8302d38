//! The canonical snapshot encoding of the cluster state. It is stored on log compaction, sent to lagging
//! members, and hashed to compare members.
//!
//! ```text
//! users    = next revision:u64  count:u32 row*        sorted by name
//!            [count:u32 (name  first revision:u64)*]  only if some user has sessions of earlier revisions
//! rules    = count:u32 row*                           sorted by their fields in order
//! lockouts = count:u32 row*                           sorted by user, address
//! policies = count:u32 row*  count:u32 retired*       sorted by name
//! ring     = seeded:u8  then, if seeded:  version:u64  next_vnode:u64
//!            count:u32 (vnode:u64  token:u32  members)*     sorted by vnode
//!            change:u8  [start_version:u64  arguments]      change is 0 if none is pending
//! ```
//!
//! Rows, and the node, lease and flag sections, are encoded as their types declare.
//!
//! [`crate::sections`] has the framing. All sections are required, except that of the vnode count, which is absent
//! while it is automatic. Derived indexes are rebuilt on decoding.

use bytes::{Bytes, BytesMut};
use types::codec::{self, Codec, Reader, Writer};
use types::collections::SortedMap;
use types::{RaftIndex, Ring, limits};

use super::{
    Cluster, Intent, Lockout, Policy, RingChange, Topology, VnodeCount, acl, lockout, policy, users,
};
use crate::machine::Version;
pub use crate::sections::Error;
use crate::sections::{Header, Sections, end_sections, put_section};

const MAGIC: [u8; 3] = *b"MCL";

const USERS: u16 = 1;
const RULES: u16 = 2;
const LOCKOUTS: u16 = 3;
const POLICIES: u16 = 4;
const NODES: u16 = 5;
const RING: u16 = 6;
const LEASE: u16 = 7;
const FLAGS: u16 = 8;
const SETTINGS: u16 = 9;
const DELETED_USERS: u16 = 10;
const BROKERS: u16 = 11;
const TIER: u16 = 12;
const VNODE_COUNT: u16 = 13;

impl Cluster {
    /// The canonical encoding of the state.
    #[must_use]
    pub fn encode_snapshot(&self) -> Bytes {
        let mut out = Header { version: self.version, applied: self.applied }.encode(MAGIC);
        put_section(&mut out, USERS, |out| self.users.encode_to(out));
        put_section(&mut out, RULES, |out| self.rules.all().encode_to(out));
        put_section(&mut out, LOCKOUTS, |out| put_lockouts(out, &self.lockouts));
        put_section(&mut out, POLICIES, |out| put_policies(out, &self.policies));
        put_section(&mut out, NODES, |out| self.nodes.encode_to(out));
        put_section(&mut out, RING, |out| self.topology.encode_to(out));
        put_section(&mut out, LEASE, |out| self.lease.encode_to(out));
        put_section(&mut out, FLAGS, |out| self.flags.encode_to(out));
        put_section(&mut out, SETTINGS, |out| self.settings.encode_to(out));
        put_section(&mut out, DELETED_USERS, |out| self.deleted_users.encode_to(out));
        put_section(&mut out, BROKERS, |out| self.brokers.encode_to(out));
        put_section(&mut out, TIER, |out| self.tier.encode_to(out));
        if self.vnode_count != VnodeCount::Automatic {
            put_section(&mut out, VNODE_COUNT, |out| self.vnode_count.encode_to(out));
        }
        end_sections(out)
    }

    /// Decodes and validates a snapshot.
    pub fn decode_snapshot(bytes: Bytes) -> Result<Self, Error> {
        Self::decode_snapshot_up_to(Version::BUILD, bytes)
    }

    /// Like [`decode_snapshot`](Self::decode_snapshot), for a build whose highest version is `supported`.
    pub fn decode_snapshot_up_to(supported: Version, bytes: Bytes) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        let Header { version, applied } = Header::decode(&mut reader, MAGIC, supported)?;
        let last = if version >= Version::RELEASE_0_6 { VNODE_COUNT } else { TIER };
        let sections = Sections::split(reader, |number| (USERS..=last).contains(&number))?;
        let mut state = Self { applied, ..Self::new(version) };
        state.users = sections.read_with(USERS, users)?;
        state.rules = sections.read_with(RULES, rules)?;
        state.lockouts = sections.read_with(LOCKOUTS, |reader| lockouts(reader, state.applied))?;
        state.policies = sections.read_with(POLICIES, policies)?;
        state.nodes = sections.read(NODES)?;
        state.topology = sections.read(RING)?;
        state.lease = sections.read(LEASE)?;
        state.flags = sections.read(FLAGS)?;
        state.settings = sections.read(SETTINGS)?;
        state.deleted_users = sections.read(DELETED_USERS)?;
        state.brokers = sections.read(BROKERS)?;
        state.tier = sections.read(TIER)?;
        if sections.get(VNODE_COUNT).is_some() {
            state.vnode_count = sections.read(VNODE_COUNT)?;
            if state.vnode_count == VnodeCount::Automatic {
                return Err(Error::Inconsistent("an automatic vnode count has a section"));
            }
        }
        Ok(state)
    }
}

fn users(reader: &mut Reader) -> Result<users::Users, Error> {
    let table: users::Users = reader.read()?;
    if table.iter().any(|(_, user)| user.revision >= table.next_revision) {
        return Err(Error::Inconsistent("user revision has not been issued"));
    }
    if table.sessions_from.keys().any(|name| table.get(name.as_str()).is_none()) {
        return Err(Error::Inconsistent("sessions of a user who does not exist"));
    }
    Ok(table)
}

fn rules(reader: &mut Reader) -> Result<acl::Rules, Error> {
    let mut table = acl::Rules::default();
    table.add(reader.read()?).map_err(|_| Error::Inconsistent("invalid ACL rules"))?;
    Ok(table)
}

fn put_lockouts(out: &mut BytesMut, lockouts: &lockout::Lockouts) {
    let rows = lockouts.iter().map(|(user, address, lockout)| ((user.clone(), address.clone()), lockout));
    out.put_rows(lockouts.len(), rows);
}

fn lockouts(reader: &mut Reader, applied: RaftIndex) -> Result<lockout::Lockouts, Error> {
    let mut table = lockout::Lockouts::default();
    reader.check_len(..=limits::LOCKOUTS_MAX, "the number of lockouts")?;
    for row in reader.rows()? {
        let ((user, address), lockout): (_, Lockout) = row?;
        // Future failures are keyed by their log index, so indexes above `applied` must be unused.
        if lockout.last_failure_index > applied || !table.insert(user, address, lockout) {
            return Err(Error::Inconsistent("lockout has a duplicate or future log index"));
        }
    }
    Ok(table)
}

fn put_policies(out: &mut BytesMut, policies: &policy::Policies) {
    out.put_rows(policies.len(), policies.iter().map(|(name, policy)| (name.clone(), policy)));
    policies.retired.encode_to(out);
}

fn policies(reader: &mut Reader) -> Result<policy::Policies, Error> {
    let mut table = policy::Policies::default();
    reader.check_len(..=limits::POLICIES_MAX, "the number of policies")?;
    for row in reader.rows()? {
        let (name, policy): (_, Policy) = row?;
        if !policy.is_valid(types::settings::Scope::Policy) {
            return Err(Error::Inconsistent("invalid policy"));
        }
        table.insert(name, policy);
    }
    table.retired = reader.read()?;
    if table.retired.keys().any(|name| table.get(name.as_str()).is_none()) {
        return Err(Error::Inconsistent("a retired policy has no definition"));
    }
    Ok(table)
}

impl Codec for Topology {
    const BYTES_MIN: usize = <(u64, u64, u32)>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        (self.version, self.next_vnode).encode_to(out);
        out.put_rows(
            self.ring.len(),
            self.ring.iter().map(|(vnode, token)| ((vnode, token), &self.placements[&vnode])),
        );
        match &self.pending {
            None => 0_u8.encode_to(out),
            Some(Intent { start_version, change: RingChange::Split { vnode, token, nodes } }) => {
                (1_u8, *start_version, (*vnode, *token)).encode_to(out);
                nodes.encode_to(out);
            }
            Some(Intent { start_version, change: RingChange::Merge { vnode } }) => {
                (2_u8, *start_version, *vnode).encode_to(out);
            }
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let (version, next_vnode) = reader.read()?;
        let mut ring = Ring::default();
        let mut placements = SortedMap::new();
        reader.check_len(..=limits::VNODES_MAX, "the number of vnodes")?;
        for row in reader.rows()? {
            let (vnode, (token, members)) = row?;
            codec::ensure(ring.add(vnode, token).is_ok(), "a duplicate vnode token")?;
            placements.insert(vnode, members);
        }
        let pending = match reader.u8()? {
            0 => None,
            1 => {
                let (start_version, (vnode, token, nodes)) = reader.read()?;
                Some(Intent { start_version, change: RingChange::Split { vnode, token, nodes } })
            }
            2 => {
                let (start_version, vnode) = reader.read()?;
                Some(Intent { start_version, change: RingChange::Merge { vnode } })
            }
            _ => return Err(codec::Error::Invalid("a ring change")),
        };
        let topology = Self { version, ring, placements, pending, next_vnode };
        codec::ensure(topology.is_consistent(), "the ring")?;
        Ok(topology)
    }
}
