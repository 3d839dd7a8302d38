//! Deleted topics that can still be undeleted.

use serde::Serialize;
use types::TopicId;
use utoipa::ToSchema;
use wire::trash::TrashPage;

use crate::{Page, lossy};

/// One page of the trash, sorted by name and id.
#[derive(Debug, Serialize, ToSchema)]
pub struct Trash {
    pub items: Vec<TrashedTopic>,
    /// Pass this as `after` to get the next page. Null on the last page.
    #[schema(required)]
    pub next: Option<String>,
    /// How long a deleted topic is kept. 0 if deletions are final.
    pub period_ms: u64,
    /// The nodes that lack the space to keep the live topic of the requested name in the trash.
    pub full_nodes: Vec<String>,
}

/// A deleted topic. Several can have the same name.
#[derive(Debug, Serialize, ToSchema)]
pub struct TrashedTopic {
    pub topic: String,
    pub id: String,
    /// Total size of the sealed segments.
    pub bytes: u64,
    pub deleted_at_ms: u64,
    /// A node that runs short of space purges the topic earlier.
    pub purged_at_ms: u64,
}

/// The result of undeleting a topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicUndeleted {
    pub topic: String,
    pub undeleted: bool,
}

impl From<TrashPage> for Trash {
    fn from(TrashPage { topics, more, period_ms, full_nodes }: TrashPage) -> Self {
        let items = topics.into_iter().map(|it| TrashedTopic {
            topic: lossy(&it.name),
            id: it.id.to_string(),
            bytes: it.bytes,
            deleted_at_ms: it.deleted_at_ms,
            purged_at_ms: it.deleted_at_ms.saturating_add(period_ms),
        });
        let Page { items, next } = Page::new(items.collect(), more, |it| format!("{}/{}", it.topic, it.id));
        Self { items, next, period_ms, full_nodes }
    }
}

/// Parses the `id` of a [`TrashedTopic`].
pub fn parse_id(text: &str) -> Result<TopicId, &'static str> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
    id.map(TopicId).ok_or("a topic id has 32 hexadecimal digits")
}
