//! Parameters that several routes share.

use serde::Deserialize;
use types::limits::{LIST_ITEMS_DEFAULT, LIST_ITEMS_MAX};
use utoipa::IntoParams;

use super::ApiError;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// The `next` of the previous page. Omit it for the first page.
    pub(super) after: Option<String>,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<u32>,
}

impl Paging {
    pub(super) fn limit(&self) -> Result<u32, ApiError> {
        match self.limit.unwrap_or(LIST_ITEMS_DEFAULT) {
            limit @ 1..=LIST_ITEMS_MAX => Ok(limit),
            _ => Err(ApiError::invalid(format!("limit must be between 1 and {LIST_ITEMS_MAX}"))),
        }
    }

    /// The key at which the page starts: `successor` of `after`, or zero for the first page.
    pub(super) fn start<K: Default>(&self, successor: impl FnOnce(&str) -> Option<K>) -> Result<K, ApiError> {
        match self.after.as_deref() {
            None | Some("") => Ok(K::default()),
            Some(after) => successor(after)
                .ok_or_else(|| ApiError::invalid("after must be the `next` of a page of this list")),
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Prefix {
    /// List only the names that start with this text.
    pub(super) prefix: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct TopicPath {
    #[param(example = "orders")]
    pub(super) topic: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct NodePath {
    /// The node's name or id.
    pub(super) node: String,
}
