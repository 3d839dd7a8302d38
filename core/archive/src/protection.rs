//! The objects `protected/ROUND`, by which a fenced cluster keeps its last backup from every sweep.
//!
//! That backup names all the uploads that the cluster has evicted, and which it still serves.

use types::Codec as _;
use types::collections::SortedSet;

use crate::object::{self, Listing};
use crate::{Request, Result, Store};

const DIRECTORY: &str = "protected";

fn path(round: u64) -> String {
    format!("{DIRECTORY}/{round:012}")
}

fn parse(text: &str) -> Option<u64> {
    text.split_once('/')?.1.parse().ok().filter(|round| path(*round) == text)
}

/// Only the object's name counts.
pub async fn add(store: &impl Store, round: u64) -> Result<()> {
    object::put(store, &path(round), vec![round.to_bytes()]).await
}

pub async fn remove(store: &impl Store, round: u64) -> Result<()> {
    store.perform(Request::Delete { path: path(round) }).await.map(drop)
}

/// The protected rounds.
pub async fn list(store: &impl Store) -> Result<SortedSet<u64>> {
    let mut listing = Listing::new(DIRECTORY, None);
    let mut rounds = SortedSet::new();
    while let Some(page) = listing.next_page(store).await? {
        rounds.extend(page.iter().filter_map(|(path, _)| parse(path)));
    }
    Ok(rounds)
}
