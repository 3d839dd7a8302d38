//! Imports and exports users. The paths are outside `/users/`, where any segment is a user name.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::user_transfer::{ExportedUser, ImportEntry, ImportReport};
use wire::response::UserV2;
use wire::{Reason, Request};

use super::name_paging::NamePaging;
use super::source::ask;
use super::{Admin, ApiError, Caller, Json, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(export_users)).routes(routes!(import_users))
}

#[derive(Serialize, ToSchema)]
struct UserExport {
    users: Vec<ExportedUser>,
    /// Pass this as `after` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// Export users, without their password hashes
#[utoipa::path(get, path = "/api/v1/user-export", tag = "access", params(NamePaging),
    responses((status = 200, description = "A page of users", body = UserExport)))]
async fn export_users(Admin(mut caller): Admin, paging: NamePaging) -> Result<Json<UserExport>, ApiError> {
    // `from` is inclusive, and this is the first string that sorts after `after`.
    let from = paging.after.as_ref().map(|after| format!("{after}\0").into());
    let max = u32::try_from(paging.limit()).unwrap_or(u32::MAX);
    let page = ask!(caller, Request::DescribeUsers { from, max }, UserDetails)?;
    let users: Vec<_> = page.users.into_iter().map(ExportedUser::from).collect();
    let next = page.next.and(users.last()).map(|last| last.user.username.clone());
    Ok(Json(UserExport { users, next }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserImport {
    #[schema(value_type = Vec<ImportEntry>)]
    users: Vec<Value>,
}

/// Import users with their password hashes
///
/// Existing names and malformed entries are skipped, so an interrupted import can be repeated.
#[utoipa::path(post, path = "/api/v1/user-import", tag = "access", request_body = UserImport,
    responses((status = 200, description = "What was imported and skipped", body = ImportReport)))]
async fn import_users(
    Admin(mut caller): Admin,
    Json(body): Json<UserImport>,
) -> Result<Json<ImportReport>, ApiError> {
    let mut report = ImportReport::default();
    for entry in &body.users {
        report.record(import_user(&mut caller, entry).await)?;
    }
    Ok(Json(report))
}

async fn import_user(caller: &mut Caller, entry: &Value) -> Result<(), Reason> {
    let (UserV2 { username, role, permissions }, hash) = ImportEntry::parse(entry)?;
    let request = Request::ImportUser { username, password_hash: Some(hash.into()), role, permissions };
    let reason_of = |error: ApiError| Reason::ALL.iter().copied().find(|reason| error.is(*reason));
    caller.request(request).await.map(drop).map_err(|error| reason_of(error).unwrap_or(Reason::InternalError))
}
