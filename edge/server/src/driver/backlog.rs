//! Client input that has left its queue and waits for the core, one event per entry.
//!
//! Input runs in arrival order while the core keeps up. Once a batch leaves some over, connections take
//! turns, so that a login or a commit does not wait for all that others have pipelined. The input of one
//! connection always keeps its order.

use std::collections::{HashMap, VecDeque};

use broker::{ConnectionId, Event};

use super::Input;

#[derive(Default)]
pub(super) struct Backlog {
    /// Empty while connections take turns.
    in_order: VecDeque<Input>,
    /// No queue is empty. `None` has the server's own input.
    by_connection: HashMap<Option<ConnectionId>, VecDeque<Input>>,
    /// The keys of `by_connection`, next first.
    turns: VecDeque<Option<ConnectionId>>,
    len: usize,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn push(&mut self, input: Input) {
        if let Input::Events(events) = input {
            // A batch must be able to end between any two requests.
            return events.into_iter().for_each(|event| self.push(Input::Event(event)));
        }
        self.len += 1;
        if self.turns.is_empty() { self.in_order.push_back(input) } else { self.await_turn(input) }
    }

    pub(super) fn pop(&mut self) -> Option<Input> {
        self.len = self.len.checked_sub(1)?;
        let Some(connection) = self.turns.pop_front() else { return self.in_order.pop_front() };
        let queue = self.by_connection.get_mut(&connection).expect("a connection with a turn has input");
        let input = queue.pop_front();
        if queue.is_empty() {
            self.by_connection.remove(&connection);
        } else {
            self.turns.push_back(connection);
        }
        input
    }

    /// Makes connections take turns until the backlog is empty.
    pub(super) fn take_turns(&mut self) {
        while let Some(input) = self.in_order.pop_front() {
            self.await_turn(input);
        }
    }

    fn await_turn(&mut self, input: Input) {
        let connection = match &input {
            Input::Connect(id, _) | Input::Event(Event::ClientClosed(id) | Event::Disconnected(id)) => {
                Some(*id)
            }
            Input::Event(
                Event::InputFlushed { connection, .. } | Event::ProducePending { connection, .. },
            ) => Some(*connection),
            Input::Event(
                Event::Request { id, .. } | Event::Login { id, .. } | Event::Pushed { stream: id },
            ) => Some(id.connection),
            _ => None,
        };
        let queue = self.by_connection.entry(connection).or_default();
        if queue.is_empty() {
            self.turns.push_back(connection);
        }
        queue.push_back(input);
    }
}

#[cfg(test)]
mod tests {
    use broker::{Request, RequestId, Session};

    use super::*;

    fn requests(connection: u64, numbers: std::ops::Range<u64>) -> Input {
        let request = |number| Event::Request {
            id: RequestId { connection: ConnectionId(connection), number },
            session: Session::new("u".into(), 0),
            request: Request::CheckAdmin,
        };
        Input::Events(numbers.map(request).collect())
    }

    fn pop(backlog: &mut Backlog, count: usize) -> String {
        let names = std::iter::from_fn(|| backlog.pop()).take(count).map(|input| match input {
            Input::Connect(id, _) => format!("+{}", id.0),
            Input::Event(Event::Request { id, .. }) => format!("{}.{}", id.connection.0, id.number),
            Input::Event(Event::Disconnected(id)) => format!("-{}", id.0),
            _ => panic!("not a single event"),
        });
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn connections_take_turns_under_overload_and_each_keeps_its_order() {
        let mut backlog = Backlog::default();
        backlog.push(requests(1, 0..5));
        backlog.push(requests(2, 0..1));
        assert_eq!(pop(&mut backlog, 2), "1.0 1.1");
        backlog.take_turns();
        backlog.push(Input::Event(Event::Disconnected(ConnectionId(1))));
        backlog.push(Input::Connect(ConnectionId(3), crate::inbox::new(1).0));
        backlog.push(requests(3, 0..1));
        assert_eq!(pop(&mut backlog, 99), "1.2 2.0 +3 1.3 3.0 1.4 -1");
        assert!(backlog.is_empty() && backlog.by_connection.is_empty());
    }
}
