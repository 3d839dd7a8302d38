//! A topic's partitions, as Kafka clients see them.

use client::partitions::{self, OffsetError};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::Page;
use views::partition::Partition;

use super::params::{Paging, TopicPath};
use super::source::node_names;
use super::{AnyCaller, ApiError, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(list_partitions))
}

/// List a topic's partitions, with their offsets, leaders and replicas
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/partitions", tag = "topics",
    params(TopicPath, Paging),
    responses((status = 200, description = "Partitions, sorted by number", body = Page<Partition>)),
)]
async fn list_partitions(
    AnyCaller(mut caller): AnyCaller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Partition>>, ApiError> {
    let from = paging.start(|after| after.parse::<u32>().ok()?.checked_add(1))?;
    let page = partitions::page(&mut caller, &topic, from, paging.limit()?).await?;
    let names = node_names(&mut caller).await?;
    let items: Vec<Partition> = page.partitions.iter().map(|info| Partition::new(info, &names)).collect();
    Ok(Json(Page::new(items, page.more, |last| last.partition.to_string())))
}

impl From<OffsetError<Self>> for ApiError {
    fn from(error: OffsetError<Self>) -> Self {
        match error {
            OffsetError::Refused(reason, message) => Self::from(reason).with_message(message),
            OffsetError::Failed(error) => error,
        }
    }
}
