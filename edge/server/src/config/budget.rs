//! Reads the memory limit and the byte-rate quotas.

use broker::budget::ByteRates;

use views::quantity;

use super::Values;
use crate::budget::{MemoryLimit, cgroup};

pub(super) fn memory(values: &mut Values) -> MemoryLimit {
    let available = cgroup::available_bytes();
    let memory = match values.optional_number("MEMORY_LIMIT") {
        Some(_) => MemoryLimit(values.count("MEMORY_LIMIT")),
        None => MemoryLimit::share_of(available),
    };
    if memory.0 > available {
        values.warn("MEMORY_LIMIT", &format!("exceeds the {available} bytes that this process may use"));
    }
    for (name, max) in
        [("MAX_TOTAL_CONN", memory.connections()), ("RECEIVE_MAX_BYTES", memory.request_bytes())]
    {
        if values.is_set(name) && values.count(name) > max {
            values.warn(name, &format!("is lowered to {max} by MALACHI_MEMORY_LIMIT"));
        }
    }
    if values.count("MAX_FRAME_SIZE") > memory.request_bytes() {
        values
            .warn("MAX_FRAME_SIZE", "is over an eighth of MALACHI_MEMORY_LIMIT, which may then be exceeded");
    }
    memory
}

/// Reads the settings with the default rate and with its overrides.
pub(super) fn byte_rates(values: &mut Values, default: &str, by_user: &str) -> ByteRates {
    let mut rates = ByteRates { default: values.number(default), ..ByteRates::default() };
    for (user, rate) in values.pairs(by_user) {
        match quantity::bytes(&rate) {
            Some(rate) => rates.by_user.extend([(user.into(), rate)]),
            None => values.refuse(by_user, "must give each user a size, as in `etl=10MB,billing=0`"),
        }
    }
    rates
}
