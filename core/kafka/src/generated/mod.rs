//! What `xtask/kafka_schema.py` derives from Kafka's message definitions. Do not edit these modules.

mod requests;
#[allow(clippy::collapsible_match, reason = "every arm has the same form")]
mod responses;
#[cfg(test)]
mod samples;
mod source;

pub(crate) use requests::REQUESTS;
pub(crate) use source::SOURCE_RESPONSES;
