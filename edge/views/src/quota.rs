//! Client quotas.

use std::collections::BTreeMap;

use serde::Serialize;
use types::quota::{Entity, Quotas};
use types::settings::Settings;
use utoipa::ToSchema;

/// The quotas of a cluster.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct QuotaList {
    pub quotas: Vec<Quota>,
}

/// The quotas of one entity.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Quota {
    /// Names by type: `user`, `client-id`, both, or `ip`. Null stands for the default.
    pub entity: BTreeMap<String, Option<String>>,
    /// By name, such as `producer_byte_rate`.
    pub rates: BTreeMap<String, f64>,
}

impl From<&Quotas> for QuotaList {
    fn from(quotas: &Quotas) -> Self {
        Self { quotas: quotas.iter().map(|(entity, rates)| Quota::new(entity, rates)).collect() }
    }
}

impl Quota {
    #[must_use]
    pub fn new(entity: &Entity, rates: &Settings) -> Self {
        let parts = entity
            .parts()
            .map(|(entity_type, name)| (entity_type.to_owned(), name.text().map(str::to_owned)));
        let rates =
            rates.iter().filter_map(|(name, rate)| Some((name.to_owned(), rate.parse::<f64>().ok()?)));
        Self { entity: parts.collect(), rates: rates.collect() }
    }
}
