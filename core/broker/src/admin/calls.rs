//! The requests that administrative jobs send to other nodes. Their kinds start at 128.
//!
//! The sender has already authorized its client.

use bytes::Bytes;
use peer::Message;
use types::NodeId;

use super::Admin;
use super::awaited_seals::CompleteSeal;
use super::capacity::TurnRequest;
use super::explain::calls::{Explain, ExplainGroup};
use super::growth::LearnGrowth;
use super::job::Job;
use super::kafka::native_members::FindMembers;
use super::overview::group_states::AskFigures;
use super::promotion::{FenceImporter, ListFenced};
use super::share_offsets::leader::AtRow;
use crate::api::event::CallId;
use crate::context::Context;
use crate::control::StatusQuery;
use crate::jobs::calls::{Call, serve};

async fn answer(job: Job, kind: u8, body: Bytes) -> Option<Bytes> {
    let job = &job;
    match kind {
        super::clients::Largest::KIND => serve::<super::clients::Largest>(job, body).await,
        super::census::Request::KIND => serve::<super::census::Request>(job, body).await,
        super::leader::ChangeRing::KIND => serve::<super::leader::ChangeRing>(job, body).await,
        super::group_progress::Measure::KIND => serve::<super::group_progress::Measure>(job, body).await,
        super::transactions::List::KIND => serve::<super::transactions::List>(job, body).await,
        super::transactions::Abort::KIND => serve::<super::transactions::Abort>(job, body).await,
        super::transactions::FindWithheld::KIND => {
            serve::<super::transactions::FindWithheld>(job, body).await
        }
        super::trash::LacksRoom::KIND => serve::<super::trash::LacksRoom>(job, body).await,
        FenceImporter::KIND => serve::<FenceImporter>(job, body).await,
        ListFenced::KIND => serve::<ListFenced>(job, body).await,
        AskFigures::KIND => serve::<AskFigures>(job, body).await,
        FindMembers::KIND => serve::<FindMembers>(job, body).await,
        super::overview::AskNode::KIND => serve::<super::overview::AskNode>(job, body).await,
        CompleteSeal::KIND => serve::<CompleteSeal>(job, body).await,
        AtRow::KIND => serve::<AtRow>(job, body).await,
        LearnGrowth::KIND => serve::<LearnGrowth>(job, body).await,
        TurnRequest::KIND => serve::<TurnRequest>(job, body).await,
        Explain::KIND => serve::<Explain>(job, body).await,
        ExplainGroup::KIND => serve::<ExplainGroup>(job, body).await,
        StatusQuery::KIND => serve::<StatusQuery>(job, body).await,
        _ => None,
    }
}

impl Admin {
    pub(crate) fn on_job_request(&mut self, ctx: &mut Context, node: NodeId, call: CallId, message: Message) {
        let Message::Job { kind, .. } = message else { return };
        // A node can lead a Raft group, and coordinate members, while it is still recovering its replicas.
        let is_ready = match kind {
            TurnRequest::KIND | StatusQuery::KIND => true,
            FindMembers::KIND => ctx.rt.can_coordinate(),
            _ => ctx.rt.is_serving(),
        };
        self.jobs.on_request(ctx, node, call, message, is_ready, answer);
    }
}
