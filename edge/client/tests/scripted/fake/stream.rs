//! The fake broker's push streams.

use std::sync::Mutex;
use std::time::Duration;

use wire::request::Subscribe;
use wire::{BatchPage, Payload, Reason, Request, Response};

use super::{Connection, Script, ScriptAction, State, commit_to, handle, page};

/// How long to wait for an acknowledgement before checking for new records.
const TICK: Duration = Duration::from_millis(2);

impl Connection {
    /// Serves one `open_stream` until it or the connection closes.
    pub(super) fn push(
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
        let mut credit = subscribe.window_effective() as usize;
        let mut was_at_end = false;
        loop {
            let max = credit.min(subscribe.max_effective() as usize);
            let page = state.lock().ok()?.topics.get(&key.0).map(|all| {
                let mut page = page(all, offset, max, false);
                page.notices.at_end = offset + page.batches.len() >= all.len();
                page
            });
            if let Some(page) = page.filter(|page| page.count() > 0 || (page.notices.at_end && !was_at_end)) {
                (offset, credit) = (offset + page.batches.len(), credit - page.batches.len());
                was_at_end = page.notices.at_end;
                self.respond(id, &Response::Ok(Payload::CompressedBatches(page)))?;
            }
            let Some((request_id, request)) = self.next_request()? else { continue };
            if let Request::Hello { .. } = request {
                self.send_hello(request_id, wire::features::BASELINE, state)?;
                continue;
            }
            state.lock().ok()?.seen.push(request.api_key());
            let action = (script.lock().ok()?)(&request);
            let Subscribe { topic, group, member, .. } = subscribe.clone();
            let response = match (action, request) {
                (ScriptAction::Serve, Request::AckStream { cursor, count, .. }) => {
                    let state = &mut *state.lock().ok()?;
                    match cursor {
                        Some(_) => commit_to(topic, group, cursor, state).ok()?,
                        None => state.heartbeats.push(member),
                    }
                    credit += count as usize;
                    Response::Ok(Payload::Empty)
                }
                (ScriptAction::Serve, Request::CloseStream { .. }) => {
                    state.lock().ok()?.departed_members.extend(member);
                    return self.respond(id, &Response::Error(Reason::StreamClosed));
                }
                (ScriptAction::Serve, request) => handle(request, &mut *state.lock().ok()?),
                (ScriptAction::Refuse(reason), _) => Response::Error(reason),
                // On a stream, the raw bytes name the error that terminates it.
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
