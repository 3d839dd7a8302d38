//! Tells the operator where the restored topics continue. The broker decides that when it publishes them.

use metadata::machine::Version;
use metadata::vnode::Life;

use crate::catalog::Backup;
use crate::{Cluster, Result, join};

/// Counts the topics whose offsets jump, and warns of those that give the offsets of lost records to new ones.
pub(super) async fn count_jumps(
    cluster: &Cluster,
    backup: &Backup<'_>,
    warnings: &mut Vec<String>,
) -> Result<usize> {
    let mut jumping = Vec::new();
    let mut compacted = Vec::new();
    for (name, topic) in backup.labeled() {
        let (_, row) = topic.export.topic();
        if row.may_jump() {
            jumping.push(name);
        } else if row.life == Life::Open {
            compacted.push(name);
        }
    }
    let mut warn = |cause: &str, names: &[String]| {
        if !names.is_empty() {
            warnings.push(format!(
                "new records take the offsets of lost ones {cause}, so move back any offset that an application \
                 stores itself: {}",
                join(names)
            ));
        }
    };
    warn("in compacted topics", &compacted);
    if cluster.machine_version().await? < Version::RELEASE_0_7 {
        warn("because the upgrade is not finalized", &jumping);
        return Ok(0);
    }
    Ok(jumping.len())
}
