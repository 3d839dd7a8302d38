//! A proxy in front of an S3 server. It adds latency, injects faults, and counts requests and bytes.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::http::{Message, serve};

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It is answered with 503 `SlowDown`.
    Throttle,
    /// It waits until the fault ends, and is then applied, even if its client has given up.
    Hang,
    /// Its connection is reset before it is applied.
    Reset,
    /// Its connection is reset after it is applied.
    LostReply,
    /// One bit of a download is flipped.
    Corrupt,
    /// An upload is answered with 507.
    Full,
}

/// What clients have requested, including retries.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub puts: u64,
    pub gets: u64,
    pub lists: u64,
    pub deletes: u64,
    pub put_bytes: u64,
    pub get_bytes: u64,
    /// Requests that met a fault.
    pub faults: u64,
}

/// A running proxy. It serves until the process ends.
#[derive(Debug)]
pub struct Proxy {
    pub port: u16,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    latency: Duration,
    fault: Option<Fault>,
    every: u64,
    /// Requests to which the fault could have applied.
    candidates: u64,
    counts: Counts,
}

impl Proxy {
    /// Forwards to the port `upstream` on loopback.
    pub fn start(upstream: u16) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        Ok(Self { shared: shared.clone(), port: serve(move |request| shared.answer(request, upstream))? })
    }

    /// Delays every request.
    pub fn set_latency(&self, latency: Duration) {
        self.shared.lock().latency = latency;
    }

    /// Applies `fault` to the next request, and then to one in `every`.
    pub fn inject(&self, fault: Fault, every: u64) {
        let mut state = self.shared.lock();
        (state.fault, state.every, state.candidates) = (Some(fault), every, 0);
        self.shared.changed.notify_all();
    }

    /// Ends the fault.
    pub fn heal(&self) {
        self.shared.lock().fault = None;
        self.shared.changed.notify_all();
    }

    /// The totals since the start.
    pub fn counts(&self) -> Counts {
        self.shared.lock().counts
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn answer(&self, request: Message, upstream: u16) -> Option<Message> {
        let is_list = request.head.contains("list-type=");
        let [is_put, is_get, is_delete] =
            ["PUT", "GET", "DELETE"].map(|verb| !is_list && request.head.starts_with(verb));
        let mut state = self.lock();
        let fault = state
            .fault
            .filter(|fault| (is_get || *fault != Fault::Corrupt) && (is_put || *fault != Fault::Full));
        state.candidates += u64::from(fault.is_some());
        let fault = fault.filter(|_| (state.candidates - 1).is_multiple_of(state.every));
        state.counts.puts += u64::from(is_put);
        state.counts.gets += u64::from(is_get);
        state.counts.lists += u64::from(is_list);
        state.counts.deletes += u64::from(is_delete);
        state.counts.put_bytes += request.body.len() as u64;
        state.counts.faults += u64::from(fault.is_some());
        let latency = state.latency;
        let faults = state.counts.faults;
        drop(self.changed.wait_while(state, |state| fault == Some(Fault::Hang) && state.fault == fault));
        std::thread::park_timeout(latency);
        let mut response = match fault {
            Some(Fault::Throttle) => return Some(Message::error(503, "SlowDown", "injected")),
            Some(Fault::Full) => return Some(Message::error(507, "XMinioStorageFull", "injected")),
            Some(Fault::Reset) => return None,
            _ => request.forward(upstream).ok()?,
        };
        let length = response.body.len() as u64;
        if is_get && length > 0 && response.head.starts_with("HTTP/1.1 2") {
            self.lock().counts.get_bytes += length;
            if fault == Some(Fault::Corrupt) {
                response.body[usize::try_from(faults * 1_000_003 % length).ok()?] ^= 1;
            }
        }
        (fault != Some(Fault::LostReply)).then_some(response)
    }
}
