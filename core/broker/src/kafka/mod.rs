//! The Kafka protocol's records, on top of the log interface of `write` and `read`.
//!
//! Those two know only ranges and their offsets. Partitions and Kafka's offsets belong here.

pub(crate) mod fetch;
pub(crate) mod import;
pub(crate) mod kinds;
pub(crate) mod ledgers;
pub(crate) mod produce;
mod switches;

use crate::api::config::Config;
use crate::context::Context;
use crate::read::Reader;
use crate::runtime::InternalEvent;
use crate::write::Writer;

/// The owners below `Kafka`.
pub(crate) struct Deps<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a mut Writer,
    pub(crate) reader: &'a mut Reader,
}

#[derive(Debug)]
pub(crate) struct Kafka {
    pub(crate) produces: produce::Produces,
    pub(crate) fetches: fetch::Fetches,
    pub(crate) ledgers: ledgers::Ledgers,
}

impl Kafka {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            produces: produce::Produces::default(),
            fetches: fetch::Fetches::new(&config.budget),
            ledgers: ledgers::Ledgers::default(),
        }
    }

    pub(crate) fn on_event(&mut self, deps: &mut Deps<'_>, event: &InternalEvent) {
        self.produces.on_event(deps, event);
        self.fetches.on_event(deps, event);
        self.ledgers.on_event(deps.ctx, event);
    }
}
