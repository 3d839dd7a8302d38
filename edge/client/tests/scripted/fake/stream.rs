//! The fake broker's push streams.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use wire::request::{StreamAck, Subscribe, checksum};
use wire::response::{Batch, Notices};
use wire::{BatchPage, Page, Payload, Reason, Request, Response};

use super::{Connection, Script, ScriptAction, State, commit_to, handle};

/// How long to wait for an acknowledgement before checking for new records.
const TICK: Duration = Duration::from_millis(2);

impl Connection {
    /// Pushes records within the credit window until the connection closes.
    pub(super) fn push(
        mut self,
        id: u32,
        subscribe: Subscribe,
        state: &Mutex<State>,
        script: &Script,
    ) -> Option<()> {
        self.stream.set_read_timeout(Some(TICK)).ok()?;
        let (topic, group) = (subscribe.topic.clone()?, subscribe.group.clone()?);
        let mut offset = *state.lock().ok()?.positions.get(&(topic.clone(), group.clone())).unwrap_or(&0);
        let mut in_flight = 0;
        loop {
            let budget = subscribe.max_effective().min(subscribe.window_effective() - in_flight);
            let records: Vec<Bytes> = {
                let state = state.lock().ok()?;
                let all = state.topics.get(&topic).map_or(&[][..], |records| &records[..]);
                all.iter().skip(offset).take(budget as usize).cloned().collect()
            };
            if !records.is_empty() {
                let count = u32::try_from(records.len()).expect("a page is small");
                offset += records.len();
                in_flight += count;
                let page = Page { count, records, next_cursor: format!("c{offset}").into(), lost: 0 };
                self.respond(id, &Response::Ok(Payload::Page(page)))?;
            }
            let Some((ack_id, request)) = self.next_request()? else { continue };
            state.lock().ok()?.seen.push(request.api_key());
            let action = (script.lock().ok()?)(&request);
            match action {
                ScriptAction::Serve => match request {
                    Request::StreamAck(ack) => {
                        let credit = acknowledge(ack, &mut *state.lock().ok()?);
                        in_flight = in_flight.saturating_sub(credit);
                    }
                    _ => self.respond(ack_id, &Response::Error(Reason::UnexpectedFrame))?,
                },
                ScriptAction::Refuse(reason) => self.respond(ack_id, &Response::Error(reason))?,
                // On a stream, the raw bytes name the error that terminates it.
                ScriptAction::Raw(reason) => {
                    let reason = Reason::from_token(&reason).expect("the script uses a known reason");
                    return self.respond(id, &Response::Error(reason));
                }
                ScriptAction::CloseWithError(reason) => return self.respond(0, &Response::Error(reason)),
                ScriptAction::ServeAndClose | ScriptAction::Close => return None,
                ScriptAction::Ignore | ScriptAction::AckWithoutStoring(_) => {}
            }
        }
    }

    /// Serves one `open_stream` until it or the connection closes.
    pub(super) fn push_batches(
        mut self,
        id: u32,
        subscribe: &Subscribe,
        state: &Mutex<State>,
        script: &Script,
    ) -> Option<()> {
        self.stream.set_read_timeout(Some(TICK)).ok()?;
        self.respond(id, &Response::Ok(Payload::CompressedBatches(BatchPage::default())))?;
        let key = (subscribe.topic.clone()?, subscribe.group.clone()?);
        let mut offset = *state.lock().ok()?.positions.get(&key).unwrap_or(&0);
        let (mut credit, mut was_at_end) = (subscribe.window_effective() as usize, false);
        loop {
            let max = credit.min(subscribe.max_effective() as usize);
            let page = state.lock().ok()?.topics.get(&key.0).map(|all| batch_page(all, offset, max));
            if let Some(page) = page.filter(|page| page.count() > 0 || (page.notices.at_end && !was_at_end)) {
                (offset, credit) = (offset + page.batches.len(), credit - page.batches.len());
                was_at_end = page.notices.at_end;
                self.respond(id, &Response::Ok(Payload::CompressedBatches(page)))?;
            }
            let Some((request_id, request)) = self.next_request()? else { continue };
            state.lock().ok()?.seen.push(request.api_key());
            let action = (script.lock().ok()?)(&request);
            let Subscribe { topic, group, member, .. } = subscribe.clone();
            let response = match (action, request) {
                (ScriptAction::Serve, Request::AckStream { cursor, count, .. }) => {
                    let ack = StreamAck { topic, group, member, cursor, count };
                    credit += acknowledge(ack, &mut *state.lock().ok()?) as usize;
                    Response::Ok(Payload::Empty)
                }
                (ScriptAction::Serve, Request::CloseStream { .. }) => {
                    state.lock().ok()?.departed_members.extend(member);
                    return self.respond(id, &Response::Error(Reason::StreamClosed));
                }
                (ScriptAction::Serve, request) => handle(request, &mut *state.lock().ok()?),
                (ScriptAction::Refuse(reason), _) => Response::Error(reason),
                (ScriptAction::Raw(reason), _) => {
                    return self.respond(id, &Response::Error(Reason::from_token(&reason)?));
                }
                (ScriptAction::CloseWithError(reason), _) => {
                    return self.respond(0, &Response::Error(reason));
                }
                (ScriptAction::ServeAndClose | ScriptAction::Close, _) => return None,
                (ScriptAction::Ignore | ScriptAction::AckWithoutStoring(_), _) => continue,
            };
            self.respond(request_id, &response)?;
        }
    }
}

/// Up to `max` records from `offset`, each in its own batch.
fn batch_page(all: &[Bytes], offset: usize, max: usize) -> BatchPage {
    let batch = |record: &Bytes| Batch {
        compression: types::Compression::None,
        append_time: 7,
        count: 1,
        crc: checksum(record),
        records: record.clone(),
    };
    let batches: Vec<Batch> = all.iter().skip(offset).take(max).map(batch).collect();
    let end = offset + batches.len();
    let notices = Notices { at_end: end >= all.len(), ..Notices::default() };
    BatchPage { batches, next_cursor: format!("c{end}").into(), lost: 0, notices }
}

/// Commits the cursor and returns the acknowledged credit.
fn acknowledge(ack: StreamAck, state: &mut State) -> u32 {
    if ack.cursor.is_none() {
        state.heartbeats.push(ack.member);
        return ack.count;
    }
    commit_to(ack.topic, ack.group, ack.cursor, state).map_or(0, |()| ack.count)
}
