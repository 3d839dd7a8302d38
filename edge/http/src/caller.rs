//! Sends the requests of an authenticated HTTP client to the core.
//!
//! They pass through the same validation, rate limit, authorization, metrics and audit log as on the client
//! port.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use broker::api::overview::{self, Report};
use broker::api::session::Resource;
use broker::arrival::{Arrival, earliest_arrival};
use broker::payload::Routes;
use broker::{Dispatch, Event, NewPassword, Operation, Reply, Request, Role, Session, UserInfo};
use connection::Produced;
use server::audit::Change;
use server::budget::UserBudget;
use server::core_client::CoreClient;
use server::identity::{LoginLimit, PasswordChange, TokenError, hash_new_password, importable_hash};
use server::metrics::{Activity, stored_bytes};
use tokio::time::Instant;
use wire::{ApiKey, Payload, Reason, Response};

use super::auth::Visitor;
use super::budget::ConnectionBudget;
use super::error::ApiError;
use super::{Shared, stopped};

/// An authenticated client. As an extractor, it requires at least the viewer role.
pub(super) struct Caller {
    pub(super) shared: Shared,
    pub(super) user: UserInfo,
    pub(super) visitor: Visitor,
    pub(super) budget: Arc<UserBudget>,
    pub(super) activity: Activity,
    pub(super) session: Session,
    /// The role that the route requires.
    role_min: Option<Role>,
    /// Kept between requests, but dropped with a cancelled one so that the core abandons it.
    core_client: Option<CoreClient>,
    /// From the latest [`check_produce`](Self::check_produce).
    routes: Routes,
    /// How long the node took to admit the caller, and to answer that check.
    waited: Duration,
}

/// Extracts a caller who needs no role, for their own account and the routes that topic ACLs protect.
pub(super) struct AnyCaller(pub(super) Caller);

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
extractor!(AnyCaller, None, Self);
extractor!(Admin, Some(Role::Admin), Self);

impl Caller {
    /// Authenticates the visitor and checks their role.
    pub(super) async fn admit(visitor: Visitor, role_min: Option<Role>) -> Result<Self, ApiError> {
        let session = Session { address: Some(visitor.address), ..visitor.authenticate().await? };
        let user = authorize(&visitor.shared, session.clone(), role_min).await;
        visitor.audit_access(&session.user, user.as_ref().err());
        let activity = visitor.count_request(session.user.clone());
        if let Err(error) = &user {
            activity.on_http_error(error.name);
        }
        Ok(Self {
            activity,
            waited: visitor.shared.core.clock().now().since(visitor.read_at),
            shared: visitor.shared.clone(),
            budget: visitor.shared.budgets.of_user(&session.user),
            user: user?,
            visitor,
            session,
            role_min,
            core_client: None,
            routes: Routes::default(),
        })
    }

    /// Fails with 403 below `role`. Only needed for work that does not go through the core.
    async fn require(&self, role: Role) -> Result<(), ApiError> {
        authorize(&self.shared, self.session.clone(), Some(role)).await.map(drop)
    }

    /// Fails with 403 if a deny rule on the cluster beats the role. Only needed for work that does not go through the
    /// core.
    pub(super) async fn check_deny_rules(&self, operation: Operation) -> Result<(), ApiError> {
        let session = self.session.clone();
        let is_denied =
            self.shared.core.inspect(move |node| node.is_denied(&session, operation, Resource::Cluster));
        if !is_denied.await.ok_or(Reason::Unavailable)? {
            return Ok(());
        }
        let error = ApiError::from(Reason::PermissionDenied);
        self.visitor.audit_access(&self.session.user, Some(&error));
        Err(error)
    }

    /// Whether the caller's lists may lack rows that other viewers get.
    pub(super) async fn has_deny_rules(&self) -> Result<bool, Reason> {
        let session = self.session.clone();
        self.shared.core.inspect(move |node| node.has_deny_rules(&session)).await.ok_or(Reason::Unavailable)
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
        let auth = &self.shared.auth;
        let user = &self.session.user;
        let client = self.visitor.address;
        let request = match Dispatch::from_wire(request)? {
            Dispatch::Core(Request::Wire(request))
                if matches!(operation, ApiKey::Reshard | ApiKey::Rebalance) =>
            {
                Request::AtLeader(request)
            }
            Dispatch::Core(request) => request,
            Dispatch::Hello { .. } => return Err(Reason::UnknownApiKey.into()),
            Dispatch::Refuse(reason) => return Err(self.refuse(operation, reason)),
            Dispatch::OwnPassword { current, new } => {
                let limit = LoginLimit { limiter: auth.http_login_limiter.as_ref() };
                let change = PasswordChange::new(current, new);
                let core = self.shared.connect().await?;
                let hash = change.verify_and_hash(auth, core, user, client, limit).await;
                self.set_password(operation, NewPassword::Own { username: user.to_string().into() }, hash)?
            }
            Dispatch::HashPassword(change, password) => {
                self.require(Role::Admin).await?;
                self.check_deny_rules(Operation::Alter).await?;
                let core = self.shared.connect().await?;
                let hash = hash_new_password(auth, core, change.username(), password).await;
                self.set_password(operation, change, hash)?
            }
            Dispatch::ImportHash(change, hash) => match importable_hash(&hash) {
                Some(hash) => Request::SetPassword { change, hash: hash.into() },
                None => {
                    self.check_deny_rules(Operation::Alter).await?;
                    return Err(self.refuse(operation, Reason::InvalidPassword));
                }
            },
        };
        let format = request.fetch_format();
        match self.send(operation, request).await?.into_response(format) {
            Some(Response::Ok(payload)) => Ok(payload),
            Some(Response::Error(reason)) => Err(reason.into()),
            Some(Response::UnknownError(_)) | None => Err(ApiError::unexpected_reply()),
        }
    }

    /// Gathers rows or figures from the cluster.
    pub(super) async fn overview(&mut self, request: overview::Request) -> Result<Report, ApiError> {
        match self.send_read("overview", Request::Overview(Box::new(request))).await? {
            Reply::Overview(report) => Ok(*report),
            Reply::Failed(reason) => Err(reason.into()),
            _ => Err(ApiError::unexpected_reply()),
        }
    }

    /// Builds the request, or audits why there is no hash.
    fn set_password(
        &self,
        operation: ApiKey,
        change: NewPassword,
        hash: Result<Arc<str>, Reason>,
    ) -> Result<Request, ApiError> {
        let user = &self.session.user;
        let client = self.visitor.address;
        let hash = hash.map_err(|reason| {
            Change::of_password(&change).log_refusal(user, client, operation.name(), reason);
            self.refuse(operation, reason)
        })?;
        Ok(Request::SetPassword { change, hash })
    }

    /// Executes a core request. `operation` names it in the metrics and the audit log.
    pub(super) async fn send(&mut self, operation: ApiKey, mut request: Request) -> Result<Reply, ApiError> {
        let started_at = Instant::now();
        let mut produced = None;
        if let Request::Produce(produce) = &mut request {
            self.check_produce_rate(operation)?;
            self.budget.throttle_produce(produce.records.len(), &self.activity).await;
            produced = Some(self.prepare(produce).await?);
            // A client that closes cancels this request, and the core learns of that as a disconnect.
            let earliest = Some(earliest_arrival(self.visitor.read_at));
            produce.arrival = Some(Arrival { earliest, waited: self.waited, ..Arrival::default() });
        }
        self.shared.metrics.record_request(operation);
        let reply = match Change::from_request(&request) {
            Some(change) => self.send_audited(operation, request, change).await?,
            None => self.send_read(operation.name(), request).await?,
        };
        self.shared.metrics.record_reply(operation, &reply, started_at.elapsed());
        self.activity.on_reply(&reply, produced.as_ref());
        if let Reply::Fetched(fetched) = &reply {
            self.activity.on_sent(stored_bytes(fetched));
        }
        if let (Reply::Ok(payload), Some(produced)) = (&reply, &produced)
            && let Some(count) = payload.stored_count()
        {
            self.shared.metrics.record_produced(produced, count);
        }
        if let Reply::Failed(reason) = reply { Err(reason.into()) } else { Ok(reply) }
    }

    /// Partitions and compresses the records, on another thread if that takes long.
    async fn prepare(&mut self, produce: &mut broker::Produce) -> Result<Produced, Reason> {
        let routes = self.routes.clone();
        if !routes.compression().unwrap_or_default().is_slow_for(produce.records.len()) {
            return Produced::prepare(produce, &routes);
        }
        let mut copy = produce.clone();
        let (result, prepared) =
            self.budget.compute(move || (Produced::prepare(&mut copy, &routes), copy)).await;
        *produce = prepared;
        result
    }

    /// Sends a request that is audited at most for its denial.
    async fn send_read(&mut self, action: &str, request: Request) -> Result<Reply, Reason> {
        let denial = Change::if_denied(&request);
        let reply = self.send_cancellable(request).await?;
        if let Some(denial) = denial {
            denial.log_reply(&self.session.user, self.visitor.address, action, &reply);
        }
        Ok(reply)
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
        let session = self.session.clone();
        let address = self.visitor.address;
        let task = tokio::spawn(async move {
            let reply = call(&mut client, session.clone(), request).await;
            change.log_reply(&session.user, address, operation.name(), &reply);
            reply
        });
        task.await.map_err(|_| Reason::ServerShutdown)
    }

    /// Refuses a produce of `bytes` before they are parsed, if it is denied or its topic's codec is unknown.
    pub(super) async fn check_produce(&mut self, topic: &str, bytes: usize) -> Result<(), ApiError> {
        self.activity.on_received(bytes);
        let check = Request::CheckProduce { topic: Some(topic.to_owned().into()), is_kafka: false };
        let asked_at = Instant::now();
        let reply = self.send_cancellable(check).await;
        self.waited += asked_at.elapsed();
        if let Ok(Reply::Routes(routes)) = &reply {
            self.routes = routes.clone();
        }
        let Ok(Reply::Failed(reason)) = reply else { return Ok(()) };
        if matches!(reason, Reason::PermissionDenied | Reason::StalePermissions) {
            self.budget.throttle_denied(bytes).await;
        }
        self.check_produce_rate(ApiKey::Produce)?;
        self.shared.metrics.record_request(ApiKey::Produce);
        Err(self.refuse(ApiKey::Produce, reason))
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
        self.activity.on_refused(reason);
        reason.into()
    }
}

async fn call(client: &mut CoreClient, session: Session, request: Request) -> Reply {
    let reply = client.request(|id| Event::Request { id, session, request }).await;
    reply.unwrap_or(Reply::Failed(Reason::ServerShutdown))
}

/// Reads the current user record, so that a change of role applies from the next request.
async fn authorize(shared: &Shared, session: Session, role_min: Option<Role>) -> Result<UserInfo, ApiError> {
    let user = current_user(shared, session.clone()).await?;
    let Some(role) = role_min.filter(|role| require(&user, *role).is_err()) else { return Ok(user) };
    // Another node may have just assigned the role. The core denies a request only after a read barrier.
    match call(&mut shared.connect().await?, session.clone(), Request::CheckAdmin).await {
        Reply::Failed(reason) if reason != Reason::PermissionDenied => Err(reason.into()),
        _ => current_user(shared, session).await.and_then(|user| require(&user, role).map(|()| user)),
    }
}

async fn current_user(shared: &Shared, session: Session) -> Result<UserInfo, ApiError> {
    let user = shared.core.inspect(move |node| node.user_info(&session)).await.ok_or(Reason::Unavailable)?;
    Ok(user.ok_or(TokenError::Unknown)?)
}

fn require(user: &UserInfo, role: Role) -> Result<(), ApiError> {
    if user.permissions.admin || user.role >= Some(role) {
        return Ok(());
    }
    let user = types::text::quote(&user.name);
    let role = broker::api::session::role_name(role);
    let message =
        format!("This needs the {role} role. Ask an administrator to run `malachi user role {user} {role}`.");
    Err(ApiError::from(Reason::PermissionDenied).with_message(message))
}
