//! The envelope of every paged list.

use serde::Serialize;
use utoipa::ToSchema;

/// One page of a list. It may have fewer items than requested, or none, even if another page follows.
#[derive(Debug, Serialize, ToSchema)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// Pass this as `after` to get the next page. Null on the last page.
    #[schema(required)]
    pub next: Option<String>,
}

impl<T> Page<T> {
    /// If `more` is set, the next page starts after the `key` of the last item.
    pub fn new(items: Vec<T>, more: bool, key: impl FnOnce(&T) -> String) -> Self {
        Self { next: items.last().filter(|_| more).map(key), items }
    }
}
