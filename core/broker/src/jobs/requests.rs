//! Client requests from a job to its own node.
//!
//! They pass the intake like any other, so they load their topics and obey all permissions and limits. Each has a
//! connection of its own, which closes with the reply. No owner therefore keeps anything for it, and none waits
//! behind another.

use wire::Reason;

use super::{Host, Job};
use crate::api::kafka::Exchange;
use crate::api::reply::Reply;
use crate::api::session::Session;

impl<H: Host> Job<H> {
    /// Sends `request` in `session`, and waits for the reply. The request must not open a stream.
    pub(crate) async fn request<R: Exchange>(
        &self,
        session: Session,
        request: R,
    ) -> Result<R::Reply, Reason> {
        let request = request.into();
        let reply = self.wait(move |env, tag| env.as_mut().rt.request(tag, session, request)).await;
        match reply {
            Reply::Failed(reason) => Err(reason),
            reply => R::reply(reply).ok_or(Reason::InternalError),
        }
    }
}
