//! Sends the requests of an authenticated HTTP client to the core.
//!
//! They pass through the same translation, rate limit, authorization, metrics and audit log as on the client
//! port. The one difference is that the core also honors the user's role.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use broker::{Event, FetchFormat, Reply, Request, Role, Session, UserInfo};
use tokio::time::Instant;
use wire::{ApiKey, Payload, Reason, Response};

use super::auth::Visitor;
use super::budget::ConnectionBudget;
use super::error::ApiError;
use super::{Shared, stopped};
use crate::audit::Change;
use crate::budget::UserBudget;
use crate::core_client::CoreClient;
use crate::identity::{LoginLimit, TokenError, hash_new_password};
use crate::metrics::Produced;
use crate::tcp::translate::{self, Dispatch};

/// An authenticated client. As an extractor, it requires at least the viewer role.
pub(super) struct Caller {
    pub(super) shared: Shared,
    pub(super) user: UserInfo,
    pub(super) visitor: Visitor,
    pub(super) budget: Arc<UserBudget>,
    session: Session,
    /// The role that the route requires.
    role_min: Option<Role>,
    /// Kept between requests, but dropped with a cancelled one so that the core abandons it.
    core_client: Option<CoreClient>,
}

/// Extracts a caller whose role is ignored, for their own account and the routes that topic ACLs protect.
pub(super) struct RecordCaller(pub(super) Caller);

/// Extracts a caller with the admin role.
pub(super) struct Admin(pub(super) Caller);

macro_rules! extractor {
    ($name:ty, $role_min:expr, $wrap:expr) => {
        impl FromRequestParts<Shared> for $name {
            type Rejection = ApiError;

            async fn from_request_parts(parts: &mut Parts, shared: &Shared) -> Result<Self, ApiError> {
                let Ok(visitor) = Visitor::from_request_parts(parts, shared).await;
                let caller = Caller::admit(visitor, $role_min).await?;
                if let Some(connection) = parts.extensions.get::<ConnectionBudget>() {
                    connection.set_user(caller.budget.clone());
                }
                Ok($wrap(caller))
            }
        }
    };
}

extractor!(Caller, Some(Role::Viewer), std::convert::identity);
extractor!(RecordCaller, None, Self);
extractor!(Admin, Some(Role::Admin), Self);

impl Caller {
    /// Authenticates the visitor and checks their role.
    pub(super) async fn admit(visitor: Visitor, role_min: Option<Role>) -> Result<Self, ApiError> {
        let session = Session { uses_role: role_min.is_some(), ..visitor.authenticate().await? };
        let user = authorize(&visitor.shared, session.clone(), role_min).await;
        visitor.audit_access(&session.user, user.as_ref().err());
        Ok(Self {
            shared: visitor.shared.clone(),
            budget: visitor.shared.budgets.of_user(&session.user),
            user: user?,
            visitor,
            session,
            role_min,
            core_client: None,
        })
    }

    /// Fails with 403 below `role`. Only needed for work that does not go through the core.
    pub(super) fn require(&self, role: Role) -> Result<(), ApiError> {
        require(&self.user, role)
    }

    /// Fails if the session has ended or lost its role since the request began.
    pub(super) async fn recheck(&mut self) -> Result<(), ApiError> {
        self.visitor.expires_at()?;
        self.user = authorize(&self.shared, self.session.clone(), self.role_min).await?;
        Ok(())
    }

    /// Executes a request of the client protocol.
    pub(super) async fn request(&mut self, request: wire::Request) -> Result<Payload, ApiError> {
        let operation = request.api_key();
        let (request, format) =
            match translate::from_wire(request, self.shared.config.connections.frame_bytes_max)? {
                Dispatch::Core(request, format) => (request, format),
                Dispatch::Hello(hello, _) => return Ok(Payload::Hello(hello)),
                Dispatch::Refuse(reason) => return Err(self.refuse(operation, reason)),
                Dispatch::OwnPassword(change) => {
                    let (auth, user, client) = (&self.shared.auth, &self.session.user, self.visitor.address);
                    let limit = LoginLimit { limiter: auth.http_login_limiter.as_ref() };
                    let hash =
                        change.verify_and_hash(auth, self.shared.connect().await?, user, client, limit).await;
                    let hash = hash.map_err(|reason| {
                        Change::password_changed(user.as_bytes()).log_refusal(
                            user,
                            client,
                            operation.name(),
                            reason,
                        );
                        self.refuse(operation, reason)
                    })?;
                    (Request::Users(broker::UserRequest::ChangeOwnPassword { hash }), FetchFormat::Records)
                }
                Dispatch::HashPassword(pending, password) => {
                    self.require(Role::Admin)?;
                    let hash = hash_new_password(&self.shared.auth, pending.username(), password).await;
                    let hash = hash.map_err(|reason| {
                        let change = pending.audit_change();
                        change.log_refusal(
                            &self.session.user,
                            self.visitor.address,
                            operation.name(),
                            reason,
                        );
                        self.refuse(operation, reason)
                    })?;
                    (pending.into_request(hash), FetchFormat::Records)
                }
            };
        match translate::response(self.send(operation, request).await?, format) {
            Some(Response::Ok(payload)) => Ok(payload),
            Some(Response::Error(reason)) => Err(reason.into()),
            Some(Response::UnknownError(_)) | None => Err(ApiError::unexpected_reply()),
        }
    }

    /// Executes a core request. `operation` names it in the metrics and the audit log.
    pub(super) async fn send(&mut self, operation: ApiKey, request: Request) -> Result<Reply, ApiError> {
        let started_at = Instant::now();
        let mut produced = None;
        if let Request::Produce(produce) = &request {
            self.check_produce_rate(operation)?;
            self.budget.throttle_produce(produce.records.len()).await;
            produced = Some(Produced::uncompressed(produce));
        }
        self.shared.metrics.record_request(operation);
        let reply = match Change::from_request(&request) {
            Some(change) => self.send_audited(operation, request, change).await?,
            None => self.send_cancellable(request).await?,
        };
        self.shared.metrics.record_reply(operation, &reply, started_at.elapsed());
        if let (Reply::Stored(count), Some(produced)) = (&reply, &produced) {
            self.shared.metrics.record_produced(produced, *count);
        }
        if let Reply::Failed(reason) = reply { Err(reason.into()) } else { Ok(reply) }
    }

    async fn send_cancellable(&mut self, request: Request) -> Result<Reply, Reason> {
        let mut client = match self.core_client.take() {
            Some(client) => client,
            None => self.shared.connect().await?,
        };
        let is_fetch = matches!(request, Request::Fetch(_));
        let reply = tokio::select! {
            reply = call(&mut client, self.session.clone(), request) => reply,
            () = stopped(self.shared.draining.clone()), if is_fetch => return Err(Reason::ServerShutdown),
            () = self.visitor.expired(), if is_fetch => return Err(Reason::SessionExpired),
        };
        self.core_client = Some(client);
        Ok(reply)
    }

    /// Uses a separate task, so that a client cannot avoid the audit record by disconnecting.
    async fn send_audited(
        &mut self,
        operation: ApiKey,
        request: Request,
        change: Change,
    ) -> Result<Reply, Reason> {
        let mut client = self.shared.connect().await?;
        let (session, address) = (self.session.clone(), self.visitor.address);
        let task = tokio::spawn(async move {
            let reply = call(&mut client, session.clone(), request).await;
            change.log_reply(&session.user, address, operation.name(), &reply);
            reply
        });
        task.await.map_err(|_| Reason::ServerShutdown)
    }

    fn check_produce_rate(&self, operation: ApiKey) -> Result<(), ApiError> {
        let Some(limiter) = &self.shared.auth.produce_limiter else { return Ok(()) };
        limiter.acquire(&self.session.user, Instant::now()).map_err(|wait| {
            self.shared.metrics.record_rate_limited("publish");
            self.refuse(operation, Reason::RateLimited).retry_after(wait)
        })
    }

    fn refuse(&self, operation: ApiKey, reason: Reason) -> ApiError {
        self.shared.metrics.record_refusal(operation, reason);
        reason.into()
    }
}

async fn call(client: &mut CoreClient, session: Session, request: Request) -> Reply {
    let reply = client.request(|id| Event::Request { id, session, request }).await;
    reply.unwrap_or(Reply::Failed(Reason::ServerShutdown))
}

/// Reads the current user record, so that a change of role applies from the next request.
async fn authorize(shared: &Shared, session: Session, role_min: Option<Role>) -> Result<UserInfo, ApiError> {
    let user = shared.core.inspect(move |node| node.user_info(&session)).await.ok_or(Reason::Unavailable)?;
    let user = user.ok_or(TokenError::Unknown)?;
    role_min.map_or(Ok(()), |role| require(&user, role))?;
    Ok(user)
}

fn require(user: &UserInfo, role: Role) -> Result<(), ApiError> {
    if user.permissions.admin || user.role >= Some(role) {
        return Ok(());
    }
    let (user, role) = (&user.name, translate::role_name(role));
    let message =
        format!("This needs the {role} role. Ask an administrator to run `malachi user role {user} {role}`.");
    Err(ApiError::from(Reason::PermissionDenied).with_message(message))
}
