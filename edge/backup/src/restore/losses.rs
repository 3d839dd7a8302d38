//! Which gaps of a restored topic count as accepted.
//!
//! `--allow-gaps` accepts what is damaged in the backup, and what `backup create --allow-gaps` has left out. Any other
//! loss stays as it was in the original: unless an operator had accepted it, Kafka consumers stop at it again.

use archive::exports::Topic;
use archive::manifest::Origin;
use archive::restore::Damage;
use metadata::machine::Version;
use types::LostOffsets;

use super::plan::Plan;
use crate::{Cluster, Result};

/// Empty if the cluster cannot store an acceptance yet. Its consumers then pass every gap.
pub(super) async fn accepted(
    cluster: &Cluster,
    origin: Origin,
    topic: &Topic,
    damaged: &[Damage],
) -> Result<Vec<LostOffsets>> {
    let mut accepted = Vec::from_iter(topic.export.accepted_offsets());
    for (id, row, content) in topic.segments().filter(|_| origin == Origin::Create) {
        accepted.extend(content.gaps(row.start).map(|gap| LostOffsets::new(id.range.seq, gap)));
    }
    for Damage { segment, lost, .. } in damaged {
        accepted.extend(lost.iter().map(|gap| LostOffsets::new(segment.range.seq, gap.clone())));
    }
    if accepted.is_empty() {
        return Ok(accepted);
    }
    Ok(if cluster.machine_version().await? >= Version::RELEASE_0_7 { accepted } else { Vec::new() })
}

/// Says so if the restored topic will have a loss that is not accepted.
pub(super) fn warning(plan: &Plan) -> Result<Option<String>> {
    if plan.rows.iter().all(|row| row.segment.lost() == 0) {
        return Ok(None);
    }
    let name = &plan.name;
    Ok(plan.restored_export()?.has_open_gaps().then(|| {
        format!(
            "topic {name} lacks records, and Kafka consumers stop there until you run `malachi topic accept-loss \
             {name}`"
        )
    }))
}
