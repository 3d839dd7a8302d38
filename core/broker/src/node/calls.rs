//! Lists the requests that the jobs of `admin` and `diagnosis` send to other nodes. Their kinds start at 128.
//!
//! The sender has already authorized its client.

use bytes::Bytes;
use peer::Message;
use types::NodeId;

use crate::admin::announcement::AnnounceLeader;
use crate::admin::awaited_failovers::ExpediteFailovers;
use crate::admin::awaited_seals::CompleteSeal;
use crate::admin::capacity::TurnRequest;
use crate::admin::group_backlog::IsCaughtUp;
use crate::admin::group_starts::{ReadTraces, WatchStarts};
use crate::admin::growth::LearnGrowth;
use crate::admin::handover::PrepareHandover;
use crate::admin::job::Job;
use crate::admin::kafka::native_members::FindMembers;
use crate::admin::key_order::ChangeKeyOrder;
use crate::admin::promotion::{FenceImporter, ListFenced};
use crate::admin::share_assignment::FindAssignment;
use crate::admin::share_offsets::leader::AtRow;
use crate::admin::ungrouped_readers::{FindSubscribers, ObserveReaders};
use crate::admin::{self, Admin};
use crate::api::event::CallId;
use crate::context::Context;
use crate::control::StatusQuery;
use crate::diagnosis::explain::balance::ExplainBalance;
use crate::diagnosis::explain::calls::{Explain, ExplainGroup};
use crate::diagnosis::overview::group_states::AskFigures;
use crate::diagnosis::{clients, group_progress, overview};
use crate::jobs::calls::{Call, serve};

async fn answer(job: Job, kind: u8, body: Bytes) -> Option<Bytes> {
    let job = &job;
    match kind {
        clients::Largest::KIND => serve::<clients::Largest>(job, body).await,
        admin::census::Request::KIND => serve::<admin::census::Request>(job, body).await,
        admin::leader::ChangeRing::KIND => serve::<admin::leader::ChangeRing>(job, body).await,
        admin::vnode_survey::SurveyVnodes::KIND => {
            serve::<admin::vnode_survey::SurveyVnodes>(job, body).await
        }
        group_progress::Measure::KIND => serve::<group_progress::Measure>(job, body).await,
        admin::transactions::List::KIND => serve::<admin::transactions::List>(job, body).await,
        admin::transactions::Abort::KIND => serve::<admin::transactions::Abort>(job, body).await,
        admin::transactions::FindWithheld::KIND => {
            serve::<admin::transactions::FindWithheld>(job, body).await
        }
        admin::trash::LacksRoom::KIND => serve::<admin::trash::LacksRoom>(job, body).await,
        FenceImporter::KIND => serve::<FenceImporter>(job, body).await,
        ListFenced::KIND => serve::<ListFenced>(job, body).await,
        AskFigures::KIND => serve::<AskFigures>(job, body).await,
        FindMembers::KIND => serve::<FindMembers>(job, body).await,
        IsCaughtUp::KIND => serve::<IsCaughtUp>(job, body).await,
        FindSubscribers::KIND => serve::<FindSubscribers>(job, body).await,
        ObserveReaders::KIND => serve::<ObserveReaders>(job, body).await,
        FindAssignment::KIND => serve::<FindAssignment>(job, body).await,
        WatchStarts::KIND => serve::<WatchStarts>(job, body).await,
        ReadTraces::KIND => serve::<ReadTraces>(job, body).await,
        overview::AskNode::KIND => serve::<overview::AskNode>(job, body).await,
        CompleteSeal::KIND => serve::<CompleteSeal>(job, body).await,
        ExpediteFailovers::KIND => serve::<ExpediteFailovers>(job, body).await,
        AtRow::KIND => serve::<AtRow>(job, body).await,
        ChangeKeyOrder::KIND => serve::<ChangeKeyOrder>(job, body).await,
        LearnGrowth::KIND => serve::<LearnGrowth>(job, body).await,
        PrepareHandover::KIND => serve::<PrepareHandover>(job, body).await,
        TurnRequest::KIND => serve::<TurnRequest>(job, body).await,
        AnnounceLeader::KIND => serve::<AnnounceLeader>(job, body).await,
        Explain::KIND => serve::<Explain>(job, body).await,
        ExplainBalance::KIND => serve::<ExplainBalance>(job, body).await,
        ExplainGroup::KIND => serve::<ExplainGroup>(job, body).await,
        StatusQuery::KIND => serve::<StatusQuery>(job, body).await,
        _ => None,
    }
}

pub(super) fn on_request(admin: &mut Admin, ctx: &mut Context, node: NodeId, call: CallId, message: Message) {
    let Message::Job { kind, .. } = message else { return };
    // A node can lead a Raft group, and coordinate members, while it is still recovering its replicas.
    let is_ready = match kind {
        AnnounceLeader::KIND | TurnRequest::KIND | StatusQuery::KIND => true,
        ObserveReaders::KIND | WatchStarts::KIND | ReadTraces::KIND => true,
        FindMembers::KIND => ctx.rt.can_coordinate(),
        _ => ctx.rt.is_serving(),
    };
    admin.jobs.on_request(ctx, node, call, message, is_ready, answer);
}
