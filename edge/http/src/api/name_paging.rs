//! Paging for the lists that both ports serve, which are sorted by a text key.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use super::{ApiError, Query};

const LIMIT_MAX: usize = 1000;

/// The requested page.
#[derive(serde::Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct NamePaging {
    /// The `next` value of the previous page.
    pub(super) after: Option<String>,
    /// Page size.
    #[param(minimum = 1, maximum = 1000, default = 1000)]
    limit: Option<usize>,
}

impl<S: Send + Sync> FromRequestParts<S> for NamePaging {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let Query(mut paging) = Query::<Self>::from_request_parts(parts, state).await?;
        if paging.limit.is_some_and(|limit| !(1..=LIMIT_MAX).contains(&limit)) {
            return Err(ApiError::invalid(format!("limit must be between 1 and {LIMIT_MAX}.")));
        }
        // Clients of the dashboard port predate paging, and would not notice a truncated list.
        if parts.uri.path().starts_with("/api/") {
            paging.limit.get_or_insert(LIMIT_MAX);
        }
        Ok(paging)
    }
}

impl NamePaging {
    pub(super) fn limit(&self) -> usize {
        self.limit.unwrap_or(usize::MAX)
    }

    /// Returns the requested page of `items`, and its last key if more follow. Keys must be unique.
    pub(super) fn select<T>(
        &self,
        mut items: Vec<T>,
        key: impl Fn(&T) -> String,
    ) -> (Vec<T>, Option<String>) {
        items.retain(|item| Some(key(item)) > self.after);
        items.sort_by_cached_key(&key);
        let more = items.len() > self.limit();
        items.truncate(self.limit());
        let next = items.last().filter(|_| more).map(key);
        (items, next)
    }
}
