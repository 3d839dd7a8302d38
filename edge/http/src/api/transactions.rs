//! Lists and aborts Kafka transactions, and says what they withhold.

use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::transaction::{TransactionAborted, TransactionList, Withheld};
use views::wire_name;
use wire::Request;

use super::params::TopicPath;
use super::source::ask;
use super::{AnyCaller, ApiError, Caller, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(list_transactions))
        .routes(routes!(abort_transaction))
        .routes(routes!(describe_withheld))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// List only the transactions that include this topic.
    topic: Option<String>,
    /// List only the transaction of this id.
    transactional_id: Option<String>,
}

/// List unfinished transactions
#[utoipa::path(
    get, path = "/api/v1/transactions", tag = "transactions",
    params(Filter),
    responses((status = 200, description = "The oldest 1,000", body = TransactionList)),
)]
async fn list_transactions(
    mut caller: Caller,
    Query(filter): Query<Filter>,
) -> Result<Json<TransactionList>, ApiError> {
    let request = Request::ListTransactions {
        topic: filter.topic.and_then(wire_name),
        id: filter.transactional_id.and_then(wire_name),
    };
    let list = ask!(caller, request, Transactions)?;
    Ok(Json(TransactionList::from(*list)))
}

/// A transaction from the list.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AbortTransaction {
    transactional_id: String,
    number: u64,
}

/// Abort a transaction
///
/// Discards its records and offsets, as its timeout would. Fails with `no_such_transaction` if it has committed.
#[utoipa::path(
    post, path = "/api/v1/transactions/abort", tag = "transactions",
    request_body = AbortTransaction,
    responses((status = 200, description = "The abort is durable", body = TransactionAborted)),
)]
async fn abort_transaction(
    mut caller: Caller,
    Json(AbortTransaction { transactional_id, number }): Json<AbortTransaction>,
) -> Result<Json<TransactionAborted>, ApiError> {
    caller.request(Request::AbortTransaction { id: wire_name(&transactional_id), number }).await?;
    Ok(Json(TransactionAborted { transactional_id, number }))
}

/// Show what open transactions withhold
///
/// Reads of a partition end before its oldest open transaction.
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/withheld", tag = "transactions",
    params(TopicPath),
    responses((status = 200, description = "The partitions with an open transaction", body = Withheld)),
)]
async fn describe_withheld(
    AnyCaller(mut caller): AnyCaller,
    Path(TopicPath { topic }): Path<TopicPath>,
) -> Result<Json<Withheld>, ApiError> {
    let request = Request::DescribeWithheld { topic: wire_name(topic) };
    Ok(Json(ask!(caller, request, Withheld)?.into()))
}
