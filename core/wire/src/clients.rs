//! The list of a cluster's clients and their recent traffic.

use std::net::IpAddr;
use std::sync::Arc;

use types::codec::Codec;
use types::quota::{Client, NAME_BYTES_MAX};

/// A row names this many of its client's topics.
pub const TOPICS_MAX: usize = 8;
/// A request counts as this many bytes, so that a flood of small requests also ranks first.
const REQUEST_LOAD_BYTES: u64 = 1024;

/// Selects and orders clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Query {
    pub user: Option<String>,
    pub topic: Option<String>,
    /// A part of the user name, client id, address or software.
    pub search: Option<String>,
    /// Sums each user's clients into one row.
    pub by_user: bool,
    pub order: Order,
    /// 0 selects the default.
    pub max: u32,
}

impl Query {
    /// Says why a broker would refuse it.
    pub fn check(&self) -> Result<(), String> {
        let texts = [&self.user, &self.topic, &self.search];
        if texts.into_iter().flatten().any(|text| text.len() > NAME_BYTES_MAX) {
            return Err(format!("a user, topic or search text has at most {NAME_BYTES_MAX} bytes"));
        }
        Ok(())
    }
}

/// What a list has the largest of first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub enum Order {
    /// See [`Traffic::load`].
    #[default]
    Load = 0,
    BytesIn = 1,
    BytesOut = 2,
    Requests = 3,
    Errors = 4,
    Connections = 5,
}

impl Order {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::BytesIn => "bytes_in",
            Self::BytesOut => "bytes_out",
            Self::Requests => "requests",
            Self::Errors => "errors",
            Self::Connections => "connections",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|order| order.name() == name)
    }

    #[must_use]
    pub fn measure(self, traffic: &Traffic, connections: u32) -> u64 {
        match self {
            Self::Load => traffic.load(),
            Self::BytesIn => traffic.bytes_in,
            Self::BytesOut => traffic.bytes_out,
            Self::Requests => traffic.requests,
            Self::Errors => traffic.errors,
            Self::Connections => u64::from(connections),
        }
    }
}

/// A `list_clients` response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct List {
    pub rows: Vec<Row>,
    /// Whether smaller clients were left out.
    pub more: bool,
    /// The names of the nodes whose clients are left out, because they did not answer.
    pub missing_nodes: Vec<String>,
}

/// The connections that have one [`Identity`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Row {
    pub identity: Identity,
    pub connections: u32,
    /// In thousandths per second.
    pub rates: Traffic,
    pub is_throttled: bool,
    /// Those that it has recently produced to or consumed from the most.
    pub topics: Vec<Arc<str>>,
    /// The name of a recent error, in the client's protocol.
    pub last_error: Option<Arc<str>>,
    /// The quota that applies, per second and node.
    pub producer_byte_rate: Option<u64>,
    pub consumer_byte_rate: Option<u64>,
}

/// What tells clients apart.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct Identity {
    /// Empty before a login, and in a sum over several users.
    pub user: Arc<str>,
    /// `None` in a sum over several clients.
    pub origin: Option<Origin>,
}

impl Identity {
    /// Whom its quotas are looked up for.
    #[must_use]
    pub fn client(&self) -> Client {
        let id = self.origin.as_ref().map(|origin| origin.client_id.clone());
        Client { user: self.user.clone(), id: id.unwrap_or_default() }
    }
}

/// The client chooses its id and its software, and either may be empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct Origin {
    pub client_id: Arc<str>,
    pub address: IpAddr,
    pub protocol: Protocol,
    pub software: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub enum Protocol {
    Native = 0,
    Kafka = 1,
    Http = 2,
}

impl Protocol {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Kafka => "kafka",
            Self::Http => "http",
        }
    }
}

/// Counts or rates. "In" is toward the broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct Traffic {
    pub requests: u64,
    pub errors: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub records_in: u64,
    pub records_out: u64,
}

impl Traffic {
    /// The bytes in both directions, and 1 KiB for each request.
    #[must_use]
    pub fn load(&self) -> u64 {
        let bytes = self.bytes_in.saturating_add(self.bytes_out);
        bytes.saturating_add(self.requests.saturating_mul(REQUEST_LOAD_BYTES))
    }

    pub fn include(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.bytes_in = self.bytes_in.saturating_add(other.bytes_in);
        self.bytes_out = self.bytes_out.saturating_add(other.bytes_out);
        self.records_in = self.records_in.saturating_add(other.records_in);
        self.records_out = self.records_out.saturating_add(other.records_out);
    }
}
