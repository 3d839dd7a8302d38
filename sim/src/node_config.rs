//! Where every simulated node departs from the product's defaults, unless its world says otherwise.

use std::time::Duration;

use broker::{Config, OrphanPolicy};
use types::NodeId;

/// The configuration from which the worlds start. Pinned seeds and the mutants depend on these values.
pub(crate) fn base(node: NodeId, seed: u128) -> Config {
    let mut config = Config::new(node, seed);
    // Most models take a deletion as final.
    config.set_period("trash.retention.ms", Duration::ZERO);
    // A run is too short to wait five minutes for a hand-over.
    config.set_period("group.hand.over.timeout.ms", Duration::from_secs(30));
    // The worlds that check these turn them on.
    config.prepare_segments = false;
    config.set_balance_delay(Duration::ZERO);
    config.automatic_vnodes_max = 1;
    config.segment_age = None;
    // The policy that deletes the most.
    config.orphans = OrphanPolicy::Delete;
    config
}
