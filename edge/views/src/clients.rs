//! The clients of a cluster, and their recent traffic.

use serde::Serialize;
use utoipa::ToSchema;
use wire::clients::{List, Row};

use crate::Missing;

/// The largest clients.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ClientList {
    pub items: Vec<ClientTraffic>,
    /// Whether smaller clients were left out.
    pub more: bool,
    pub missing: Missing,
}

/// The connections, on all nodes, that share a user, client id, address, protocol and software.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ClientTraffic {
    /// Empty for clients that have not logged in, and in a sum over several users.
    pub user: String,
    /// Empty if the client names none. Null in a sum over several clients, like the address, protocol and software.
    #[schema(required)]
    pub client_id: Option<String>,
    #[schema(required)]
    pub address: Option<String>,
    /// `kafka`, `native` or `http`.
    #[schema(required)]
    pub protocol: Option<String>,
    /// The library and its version, as the client reports them.
    #[schema(required)]
    pub software: Option<String>,
    pub connections: u32,
    /// Up to eight that it has recently produced to or consumed from the most.
    pub topics: Vec<String>,
    pub requests_per_second: f64,
    pub errors_per_second: f64,
    pub bytes_in_per_second: f64,
    pub bytes_out_per_second: f64,
    pub records_in_per_second: f64,
    pub records_out_per_second: f64,
    /// The name of a recent error, in the client's protocol.
    #[schema(required)]
    pub last_error: Option<String>,
    /// Whether a quota is delaying it.
    pub throttled: bool,
    /// The quota on produced bytes that applies to it, per second and node.
    #[schema(required)]
    pub producer_byte_rate: Option<u64>,
    /// The quota on consumed bytes that applies to it, per second and node.
    #[schema(required)]
    pub consumer_byte_rate: Option<u64>,
}

impl From<List> for ClientList {
    fn from(list: List) -> Self {
        Self {
            items: list.rows.iter().map(ClientTraffic::from).collect(),
            more: list.more,
            missing: Missing { vnodes: Vec::new(), nodes: list.missing_nodes },
        }
    }
}

impl From<&Row> for ClientTraffic {
    fn from(row: &Row) -> Self {
        let origin = row.identity.origin.as_ref();
        let whole = |thousandths: u64| thousandths as f64 / 1000.0;
        Self {
            user: row.identity.user.to_string(),
            client_id: origin.map(|origin| origin.client_id.to_string()),
            address: origin.map(|origin| origin.address.to_string()),
            protocol: origin.map(|origin| origin.protocol.name().to_owned()),
            software: origin.map(|origin| origin.software.to_string()),
            connections: row.connections,
            topics: row.topics.iter().map(ToString::to_string).collect(),
            requests_per_second: whole(row.rates.requests),
            errors_per_second: whole(row.rates.errors),
            bytes_in_per_second: whole(row.rates.bytes_in),
            bytes_out_per_second: whole(row.rates.bytes_out),
            records_in_per_second: whole(row.rates.records_in),
            records_out_per_second: whole(row.rates.records_out),
            last_error: row.last_error.as_deref().map(str::to_owned),
            throttled: row.is_throttled,
            producer_byte_rate: row.producer_byte_rate,
            consumer_byte_rate: row.consumer_byte_rate,
        }
    }
}
