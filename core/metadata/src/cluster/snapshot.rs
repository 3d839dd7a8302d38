//! The canonical snapshot encoding of the cluster state. It is stored on log compaction, sent to lagging
//! members, and hashed to compare members.
//!
//! ```text
//! snapshot = "MCL" format:u8  machine version:u16  applied index:u64  section*
//! section  = tag:u8  format:u8  length:u32 bytes
//!
//! users    = next revision:u64  count:u32 row*        sorted by name
//! grants   = count:u32 row*                           sorted by user, operation, pattern
//! lockouts = count:u32 row*                           sorted by user, address
//! policies = count:u32 row* extension*                sorted by name
//! ```
//!
//! The `control` module describes the remaining sections. Format 1 lacks them and decodes with those tables
//! empty.
//!
//! Each section has its own format number, so tables can evolve independently. All sections are required, in
//! tag order. Derived indexes are not stored and are rebuilt on decoding.

mod control;

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{self, Reader, Writer};
use types::{RaftIndex, WallTime, limits};

use super::command::{self, put_hash, put_policy};
use super::{
    Address, Cluster, Lockout, Pattern, PolicyName, Role, User, UserName, UserRevision, acl, lockout, policy,
    users,
};
use crate::machine::Version;

const MAGIC: [u8; 3] = *b"MCL";
const FORMAT: u8 = 2;
/// The format without the node, ring, lease and flag sections.
const FORMAT_V1: u8 = 1;

const USERS: u8 = 1;
const GRANTS: u8 = 2;
const LOCKOUTS: u8 = 3;
const POLICIES: u8 = 4;
const NODES: u8 = 5;
const RING: u8 = 6;
const LEASE: u8 = 7;
const FLAGS: u8 = 8;
/// The current format of every section.
const SECTION_FORMAT: u8 = 1;

/// Minimum encoded row sizes.
const USER_BYTES_MIN: usize = 4 + 1 + 4 + 1 + 8 + 1 + 1 + 8 + 8;
const GRANT_BYTES_MIN: usize = 4 + 1 + 1 + 4 + 1;
const LOCKOUT_BYTES_MIN: usize = 4 + 1 + 4 + 1 + 4 + 1 + 8 + 8;
const POLICY_BYTES_MIN: usize = 4 + 1 + 5;

/// Why a snapshot could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A newer build wrote the snapshot in an unknown format.
    #[error("snapshot format {0} is newer than this build's {FORMAT}")]
    UnsupportedFormat(u8),
    /// A newer build wrote one section in an unknown format.
    #[error("format {format} of section {tag} is newer than this build's {SECTION_FORMAT}")]
    UnsupportedSection { tag: u8, format: u8 },
    /// The snapshot requires a newer state machine version.
    #[error("state machine version {} is newer than this build's {}", .0.0, Version::BUILD.0)]
    UnsupportedVersion(Version),
    #[error("invalid snapshot: {0}")]
    Codec(#[from] codec::Error),
    /// The rows decode but violate an invariant.
    #[error("invalid snapshot: {0}")]
    Inconsistent(&'static str),
}

impl Cluster {
    /// The canonical encoding of the state.
    #[must_use]
    pub fn encode_snapshot(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.extend_from_slice(&MAGIC);
        out.put_u8(FORMAT);
        out.put_u16(self.version.0);
        out.put_u64(self.applied.0);
        put_section(&mut out, USERS, |out| put_users(out, &self.users));
        put_section(&mut out, GRANTS, |out| put_grants(out, &self.grants));
        put_section(&mut out, LOCKOUTS, |out| put_lockouts(out, &self.lockouts));
        put_section(&mut out, POLICIES, |out| put_policies(out, &self.policies));
        put_section(&mut out, NODES, |out| control::put_nodes(out, &self.nodes));
        put_section(&mut out, RING, |out| control::put_ring(out, self.topology.as_ref()));
        put_section(&mut out, LEASE, |out| control::put_lease(out, &self.lease));
        put_section(&mut out, FLAGS, |out| control::put_flags(out, &self.flags.enabled));
        out.freeze()
    }

    /// Decodes and validates a snapshot.
    pub fn decode_snapshot(bytes: Bytes) -> Result<Self, Error> {
        Self::decode_snapshot_up_to(Version::BUILD, bytes)
    }

    /// Like [`decode_snapshot`](Self::decode_snapshot), for a build whose highest version is `supported`.
    pub fn decode_snapshot_up_to(supported: Version, bytes: Bytes) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        if reader.take(MAGIC.len())?[..] != MAGIC {
            return Err(Error::Inconsistent("bad magic number"));
        }
        let format = reader.u8()?;
        match format {
            FORMAT_V1 | FORMAT => {}
            0 => return Err(Error::Inconsistent("no format version")),
            newer => return Err(Error::UnsupportedFormat(newer)),
        }
        let version = Version(reader.u16()?);
        if version > supported {
            return Err(Error::UnsupportedVersion(version));
        }
        let mut state = Self::new(version);
        state.applied = RaftIndex(reader.u64()?);
        state.users = read_section(&mut reader, USERS, users)?;
        state.grants = read_section(&mut reader, GRANTS, grants)?;
        state.lockouts = read_section(&mut reader, LOCKOUTS, |reader| lockouts(reader, state.applied))?;
        state.policies = read_section(&mut reader, POLICIES, policies)?;
        if format > FORMAT_V1 {
            state.nodes = read_section(&mut reader, NODES, control::nodes)?;
            state.topology = read_section(&mut reader, RING, control::ring)?;
            state.lease = read_section(&mut reader, LEASE, control::lease)?;
            state.flags = read_section(&mut reader, FLAGS, control::flags)?;
        }
        reader.finish()?;
        Ok(state)
    }
}

fn put_section(out: &mut BytesMut, tag: u8, rows: impl FnOnce(&mut BytesMut)) {
    out.put_u8(tag);
    out.put_u8(SECTION_FORMAT);
    let at = out.len();
    out.put_u32(0);
    rows(out);
    let length = u32::try_from(out.len() - at - 4).expect("every table is limited far below 4 GiB");
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

fn read_section<T>(
    reader: &mut Reader,
    expected: u8,
    rows: impl FnOnce(&mut Reader) -> Result<T, Error>,
) -> Result<T, Error> {
    let (tag, format) = (reader.u8()?, reader.u8()?);
    if tag != expected || format == 0 {
        return Err(Error::Inconsistent("unexpected section"));
    }
    if format > SECTION_FORMAT {
        return Err(Error::UnsupportedSection { tag, format });
    }
    let mut section = Reader::new(reader.blob()?);
    let table = rows(&mut section)?;
    section.finish()?;
    Ok(table)
}

/// Rejects duplicate or unsorted rows, so that each state has one encoding.
struct Ascending<K>(Option<K>);

impl<K: Ord> Ascending<K> {
    fn check(&mut self, key: K) -> Result<(), Error> {
        if self.0.as_ref().is_some_and(|last| *last >= key) {
            return Err(Error::Inconsistent("rows are out of order"));
        }
        self.0 = Some(key);
        Ok(())
    }
}

fn row_count(reader: &mut Reader, bytes_min: usize, max: usize) -> Result<usize, Error> {
    let count = reader.count(bytes_min)?;
    if count <= max { Ok(count) } else { Err(Error::Inconsistent("too many rows")) }
}

fn user_name(reader: &mut Reader) -> Result<UserName, Error> {
    UserName::new(&reader.blob()?).map_err(|_| Error::Inconsistent("invalid user name"))
}

fn put_users(out: &mut BytesMut, users: &users::Users) {
    out.put_u64(users.next_revision.0);
    out.put_count(users.len());
    for (name, user) in users.iter() {
        out.put_blob(name.as_str().as_bytes());
        put_hash(out, &user.hash);
        out.put_u64(user.revision.0);
        out.put_u8(user.permissions.bits());
        out.put_u8(Role::to_byte(user.role));
        out.put_u64(user.created_at.0);
        out.put_u64(user.updated_at.0);
    }
}

fn users(reader: &mut Reader) -> Result<users::Users, Error> {
    let mut table = users::Users::default();
    table.next_revision = UserRevision(reader.u64()?);
    let mut order = Ascending(None);
    for _ in 0..row_count(reader, USER_BYTES_MIN, limits::USERS_MAX)? {
        let name = user_name(reader)?;
        order.check(name.clone())?;
        let hash = command::hash(reader)?;
        let revision = UserRevision(reader.u64()?);
        let permissions = command::permissions(reader)?;
        let role = command::role(reader)?;
        let (created_at, updated_at) = (command::wall_time(reader)?, command::wall_time(reader)?);
        if revision >= table.next_revision {
            return Err(Error::Inconsistent("user revision has not been issued"));
        }
        table.insert(name, User { hash, revision, permissions, role, created_at, updated_at });
    }
    Ok(table)
}

fn put_grants(out: &mut BytesMut, grants: &acl::Grants) {
    out.put_count(grants.len());
    for user in grants.users() {
        for (operation, pattern) in grants.for_user(user.as_str()) {
            out.put_blob(user.as_str().as_bytes());
            out.put_u8(operation.to_byte());
            match pattern {
                Pattern::Exact(name) => {
                    out.put_u8(1);
                    out.put_blob(name.as_bytes());
                }
                Pattern::Prefix(prefix) => {
                    out.put_u8(2);
                    out.put_blob(prefix.as_bytes());
                }
            }
        }
    }
}

fn grants(reader: &mut Reader) -> Result<acl::Grants, Error> {
    let mut table = acl::Grants::default();
    let mut order = Ascending(None);
    for _ in 0..row_count(reader, GRANT_BYTES_MIN, limits::GRANTS_MAX)? {
        let user = user_name(reader)?;
        let operation = command::operation(reader)?;
        let pattern = pattern(reader, operation)?;
        order.check((user.clone(), operation, pattern.clone()))?;
        if !table.insert(user, operation, pattern) {
            return Err(Error::Inconsistent("too many grants for one user"));
        }
    }
    Ok(table)
}

fn pattern(reader: &mut Reader, operation: acl::Operation) -> Result<Pattern, Error> {
    let exact = match reader.u8()? {
        1 => true,
        2 => false,
        _ => return Err(Error::Inconsistent("unknown pattern kind")),
    };
    let name = reader.blob()?;
    let text = if exact { name } else { [&name[..], b"*"].concat().into() };
    let pattern = Pattern::new(operation, &text).map_err(|_| Error::Inconsistent("invalid pattern"))?;
    if matches!(pattern, Pattern::Exact(_)) == exact {
        Ok(pattern)
    } else {
        Err(Error::Inconsistent("pattern does not match its kind"))
    }
}

fn put_lockouts(out: &mut BytesMut, lockouts: &lockout::Lockouts) {
    out.put_count(lockouts.len());
    for (user, address, lockout) in lockouts.iter() {
        out.put_blob(user.as_str().as_bytes());
        out.put_blob(address.as_str().as_bytes());
        out.put_u32(lockout.count);
        match lockout.locked_until {
            None => out.put_u8(0),
            Some(until) => {
                out.put_u8(1);
                out.put_u64(until.0);
            }
        }
        out.put_u64(lockout.expires_at.0);
        out.put_u64(lockout.last_failure_index.0);
    }
}

fn lockouts(reader: &mut Reader, applied: RaftIndex) -> Result<lockout::Lockouts, Error> {
    let mut table = lockout::Lockouts::default();
    let mut order = Ascending(None);
    for _ in 0..row_count(reader, LOCKOUT_BYTES_MIN, limits::LOCKOUTS_MAX)? {
        let user = user_name(reader)?;
        let address = Address::new(&reader.blob()?).ok_or(Error::Inconsistent("invalid address"))?;
        order.check((user.clone(), address.clone()))?;
        let count = reader.u32()?;
        let locked_until = if reader.bool()? { Some(WallTime(reader.u64()?)) } else { None };
        let (expires_at, last_failure_index) = (command::wall_time(reader)?, RaftIndex(reader.u64()?));
        let lockout = Lockout { count, locked_until, expires_at, last_failure_index };
        // Future failures are keyed by their log index, so indexes above `applied` must be unused.
        if last_failure_index > applied || !table.insert(user, address, lockout) {
            return Err(Error::Inconsistent("lockout has a duplicate or future log index"));
        }
    }
    Ok(table)
}

fn put_policies(out: &mut BytesMut, policies: &policy::Policies) {
    out.put_count(policies.len());
    for (name, policy) in policies.iter() {
        out.put_blob(name.as_str().as_bytes());
        put_policy(out, policy);
    }
    // Only machine version 2 has extensions, so older builds can read the snapshot until it is finalized.
    for (name, policy) in policies.iter() {
        let retired_at = policies.retired.get(name);
        if policy.is_extended() || retired_at.is_some() {
            out.put_blob(name.as_str().as_bytes());
            out.put_u64(retired_at.map_or(0, |index| index.0));
            command::put_policy_extension(out, policy);
        }
    }
}

fn policies(reader: &mut Reader) -> Result<policy::Policies, Error> {
    let mut table = policy::Policies::default();
    let mut order = Ascending(None);
    for _ in 0..row_count(reader, POLICY_BYTES_MIN, limits::POLICIES_MAX)? {
        let name =
            PolicyName::new(&reader.blob()?).map_err(|_| Error::Inconsistent("invalid policy name"))?;
        order.check(name.clone())?;
        let policy = command::policy(reader)?;
        if !policy.is_valid() {
            return Err(Error::Inconsistent("invalid policy"));
        }
        table.insert(name, policy);
    }
    let (mut order, invalid) = (Ascending(None), Error::Inconsistent("invalid policy extension"));
    while reader.remaining() > 0 {
        let name = PolicyName::new(&reader.blob()?).map_err(|_| invalid)?;
        order.check(name.clone())?;
        let retired_at = Some(RaftIndex(reader.u64()?)).filter(|index| index.0 > 0);
        let policy = command::extend_policy(reader, table.get(name.as_str()).ok_or(invalid)?.clone())?;
        if !policy.is_valid() || (!policy.is_extended() && retired_at.is_none()) {
            return Err(invalid);
        }
        table.insert(name.clone(), policy);
        table.retired.extend(retired_at.map(|index| (name, index)));
    }
    Ok(table)
}
