//! Finds the records that the target would delete soon after their topic is opened.
//!
//! Both clusters delete whole segments, and Kafka's are larger. Under the same limits, it therefore often holds records
//! that the target does not keep.

use client::Client;
use client::topic_setup::{Change, SetupError, preview};

use crate::{Error, Result, cannot};

/// Describes what the topic's own limits, its policy or the cluster's defaults would delete.
pub(crate) async fn by_retention(client: &Client, topic: &str) -> Result<Option<String>> {
    let losses = match preview(&mut client.clone(), Change::FinishImport(topic)).await {
        Ok(losses) => losses,
        Err(SetupError::Failed(error)) => return Err(cannot("preview the retention of", topic)(error)),
        Err(error) => return Err(Error::Refused(error.to_string())),
    };
    Ok(losses.first().map(|loss| match loss.records {
        0 => format!("retention may soon delete records of topic {topic:?}"),
        records => format!("retention would soon delete {records} records of topic {topic:?}"),
    }))
}

/// Fails if there are `losses` that the operator has not accepted. Warns of the others.
pub(crate) fn check(losses: Vec<String>, is_accepted: bool, warn: impl Fn(String)) -> Result<()> {
    if !losses.is_empty() && !is_accepted {
        return Err(Error::WouldExpire(losses.join("; ")));
    }
    for loss in losses {
        warn(loss);
    }
    Ok(())
}
