//! Lets `backup create` repair what `backup verify` has found, also for older backups. The marks are empty objects.
//!
//! ```text
//! damaged/ROUND       a copy of this manifest or of its exports is damaged
//! damaged/PIECE       new backups must not reuse this piece
//! damaged/PIECE.NEW   all backups read the piece NEW in its place
//! ```

use archive::exports::Topic;
use archive::{ErrorKind, Request, Store as _, manifest, object, upload};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use metadata::vnode::Remote;
use types::Codec as _;
use types::collections::{SortedMap, SortedSet};

use crate::catalog::{self, View};
use crate::{Error, Location, Result};

#[derive(Debug, Default)]
pub(crate) struct Marks {
    pub(crate) rounds: Vec<u64>,
    pub(crate) damaged: SortedSet<Remote>,
    replaced: SortedMap<Remote, Remote>,
}

impl Marks {
    pub(crate) async fn read(location: &Location) -> Result<Self> {
        let parse = |text: &str| Remote::from_bytes(BASE64_URL_SAFE_NO_PAD.decode(text).ok()?.into()).ok();
        let mut marks = Self::default();
        for name in catalog::names(location, "damaged").await? {
            marks.rounds.extend(name.parse::<u64>());
            marks.damaged.extend(parse(&name));
            marks.replaced.extend(name.split_once('.').and_then(|(old, new)| parse(old).zip(parse(new))));
        }
        Ok(marks)
    }

    /// Points pieces at their replacements, which may have been replaced in turn.
    pub(crate) fn redirect(&self, topics: &mut [Topic]) {
        let contents = topics.iter_mut().flat_map(|topic| topic.contents.values_mut());
        for piece in contents.flat_map(|content| &mut content.pieces) {
            let chain = std::iter::successors(self.replaced.get(&piece.remote), |it| self.replaced.get(*it));
            piece.remote = chain.take(self.replaced.len()).last().copied().unwrap_or(piece.remote);
        }
    }
}

pub(crate) fn name(piece: &Remote) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(piece.to_bytes())
}

pub(crate) async fn mark(location: &Location, name: &str) -> Result<()> {
    match location.perform(Request::Put { path: format!("damaged/{name}"), data: Vec::new() }).await {
        Err(error) if error.kind != ErrorKind::Exists => Err(error.into()),
        _ => Ok(()),
    }
}

/// Makes both copies of a manifest and its exports equal to the intact one. Returns the paths that it wrote.
pub(crate) async fn mirror(location: &Location, round: u64) -> Result<Vec<String>> {
    let [plain, copies] = View::both(location);
    let mut written = Vec::new();
    for (from, to) in [(&plain, &copies), (&copies, &plain)] {
        let shards = match from.read(round).await {
            Err(Error::Damaged(_)) => continue,
            read => read?.0.shards,
        };
        let exports = shards.iter().map(|shard| &shard.exports);
        let parts = exports.flat_map(|it| it.spans.iter().map(|span| upload::path(it.upload, span.part)));
        for path in parts.chain([manifest::path(round)]) {
            let bytes = object::get(from, &path, 0..u64::MAX).await?;
            match object::get(to, &path, 0..u64::MAX).await {
                Ok(old) if old == bytes => continue,
                Err(error) if error.kind == ErrorKind::NotFound => {}
                Err(error) if error.kind != ErrorKind::Corrupt => return Err(error.into()),
                _ => match to.perform(Request::Delete { path: path.clone() }).await {
                    // Credentials that cannot delete must still make new backups.
                    Err(error) if error.kind == ErrorKind::Denied => continue,
                    deleted => drop(deleted?),
                },
            }
            to.perform(Request::Put { path: path.clone(), data: vec![bytes] }).await?;
            written.push(path);
        }
        break;
    }
    Ok(written)
}
