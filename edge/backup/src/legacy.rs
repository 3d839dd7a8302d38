//! Reads the backups of release 0.2. Each data object appears as an upload without an index.
//!
//! ```text
//! backups/TIME                                  `malachi-backup 1 CRC`, a line break, and JSON
//! data/CLUSTER/SEGMENT-OPENED/START-END-BYTES   batches
//! ```

use std::collections::{BTreeMap, BTreeSet};

use archive::exports::{Content, Topic};
use archive::manifest::{Manifest, Origin, User};
use archive::upload::{Piece, unless_damaged};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use metadata::vnode::{Export, Remote, Span, UploadName};
use serde::Deserialize;
use types::{ControlPlaneId, Offset, WallTime};

use crate::catalog::{self, Backup, Id, View};
use crate::{Error, Location, Result, access, wall_time};

#[derive(Deserialize)]
struct OldManifest {
    cluster: String,
    users: BTreeMap<String, OldUser>,
    policies: access::Policies,
    topics: BTreeMap<String, OldTopic>,
}

#[derive(Deserialize)]
struct OldUser {
    password_hash: String,
    permissions: BTreeSet<String>,
    role: Option<String>,
    acls: BTreeSet<(String, String)>,
}

#[derive(Deserialize)]
struct OldTopic {
    export: String,
    /// One for each segment of `export`.
    contents: Vec<OldContent>,
}

#[derive(Deserialize)]
struct OldContent {
    dir: String,
    end: u64,
    chunks: Vec<Chunk>,
}

#[derive(Deserialize)]
struct Chunk {
    start: u64,
    end: u64,
    bytes: u64,
}

/// Oldest first.
pub(crate) async fn ids(location: &Location) -> Result<Vec<Id>> {
    let parse = |name: String| {
        let mut text = Some(name.clone()).filter(|name| name.len() == 20 && name.is_ascii())?;
        [(4, '-'), (7, '-'), (13, ':'), (16, ':')].into_iter().for_each(|(at, mark)| text.insert(at, mark));
        Some(Id::Legacy(name, wall_time(humantime::parse_rfc3339(&text).ok()?)))
    };
    Ok(catalog::names(location, "backups").await?.into_iter().filter_map(parse).collect())
}

pub(crate) async fn load<'a>(location: &'a Location, id: &Id, time: WallTime) -> Result<Backup<'a>> {
    let path = format!("backups/{id}");
    let bytes = unless_damaged(archive::object::get(location, &path, 0..u64::MAX).await)?;
    decode(location, id, time, &bytes).ok_or_else(|| Error::Damaged(vec![format!("{path} is corrupt")]))
}

fn decode<'a>(location: &'a Location, id: &Id, time: WallTime, bytes: &[u8]) -> Option<Backup<'a>> {
    let parts = bytes.strip_prefix(b"malachi-backup 1 ")?.split_at_checked(9);
    let (_, json) =
        parts.filter(|(crc, json)| *crc == format!("{:08x}\n", crc32fast::hash(json)).as_bytes())?;
    let old: OldManifest = serde_json::from_slice(json).ok()?;
    let cluster = ControlPlaneId(u128::from_str_radix(&old.cluster, 16).ok()?);
    let mut manifest = Manifest::new(0, 0, time, cluster, Origin::Create);
    manifest.policies = access::encode_policies(old.policies);
    for (name, OldUser { password_hash, permissions, role, acls }) in old.users {
        manifest.users.insert(name, User { password_hash, permissions, role, acls });
    }
    let (mut topics, mut paths) = (BTreeMap::new(), Vec::new());
    for (name, topic) in old.topics {
        let export = Export::decode(BASE64_STANDARD.decode(topic.export).ok()?.into()).ok()?;
        let mut contents = BTreeMap::new();
        for ((seed, _), OldContent { dir, end, chunks }) in export.segments().zip(topic.contents) {
            let pieces = chunks.into_iter().map(|Chunk { start, end, bytes }| {
                let upload = UploadName { random: 0, round: paths.len() as u64 };
                paths.push(format!("{dir}/{start}-{end}-{bytes}"));
                let index = Span { part: 0, position: 0, len: 0 };
                let remote = Remote { upload, index, seed, depth: 0, has_gaps: false };
                Piece { remote, offsets: Offset(start)..Offset(end), bytes }
            });
            contents.insert(seed, Content::new(Offset(end), pieces.collect()));
        }
        topics.insert(name, Topic::new(export, contents));
    }
    Some(Backup { id: id.clone(), manifest, topics, store: View::Legacy(location, paths) })
}
