//! The requests that the jobs of tiered storage send to other nodes.

use bytes::Bytes;

use super::JobContext;
use super::requested::parts;
use crate::jobs::calls::{Call, serve};

pub(super) async fn answer(job: JobContext, kind: u8, body: Bytes) -> Option<Bytes> {
    let job = &job;
    match kind {
        super::upload::Upload::KIND => serve::<super::upload::Upload>(job, body).await,
        super::evict::Measure::KIND => serve::<super::evict::Measure>(job, body).await,
        super::detach::Confirm::KIND => serve::<super::detach::Confirm>(job, body).await,
        super::status::AskStatus::KIND => serve::<super::status::AskStatus>(job, body).await,
        super::name_guard::FindReader::KIND => serve::<super::name_guard::FindReader>(job, body).await,
        super::export::Begin::KIND => serve::<super::export::Begin>(job, body).await,
        super::pause::Pause::KIND => serve::<super::pause::Pause>(job, body).await,
        super::pause::Resume::KIND => serve::<super::pause::Resume>(job, body).await,
        super::export::Cut::KIND => serve::<super::export::Cut>(job, body).await,
        super::export::Export::KIND => serve::<super::export::Export>(job, body).await,
        super::export::Written::KIND => serve::<super::export::Written>(job, body).await,
        super::ends::Ends::KIND => serve::<super::ends::Ends>(job, body).await,
        parts::Note::KIND => serve::<parts::Note>(job, body).await,
        parts::Finish::KIND => serve::<parts::Finish>(job, body).await,
        parts::ReadPage::KIND => serve::<parts::ReadPage>(job, body).await,
        parts::Renew::KIND => serve::<parts::Renew>(job, body).await,
        parts::Release::KIND => serve::<parts::Release>(job, body).await,
        super::steps::Probe::KIND => serve::<super::steps::Probe>(job, body).await,
        super::steps::Usage::KIND => serve::<super::steps::Usage>(job, body).await,
        _ => None,
    }
}
