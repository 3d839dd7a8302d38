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

/// One page of a list that covers the whole cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct SortedPage<T> {
    pub items: Vec<T>,
    /// Pass this as `after`, with the same order, to get the next page. Null on the last page.
    #[schema(required)]
    pub next: Option<String>,
    /// The number of items on all pages. May be null in name order.
    #[schema(required)]
    pub total: Option<usize>,
    pub missing: Missing,
}

/// The parts of the cluster that did not answer.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub struct Missing {
    /// Ids of the vnodes whose topics and groups are left out.
    pub vnodes: Vec<u64>,
    /// Names of the nodes whose figures are left out, so that sums are too low and some states unknown.
    pub nodes: Vec<String>,
}
