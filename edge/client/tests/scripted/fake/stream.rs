//! The fake broker's push streams.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use wire::request::{StreamAck, Subscribe};
use wire::{Page, Payload, Reason, Request, Response};

use super::{Connection, Script, ScriptAction, State, commit_to};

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
}

/// Commits the cursor and returns the acknowledged credit.
fn acknowledge(ack: StreamAck, state: &mut State) -> u32 {
    if ack.cursor.is_none() {
        state.heartbeats.push(ack.member);
        return ack.count;
    }
    commit_to(ack.topic, ack.group, ack.cursor, state).map_or(0, |()| ack.count)
}
