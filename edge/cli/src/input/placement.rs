//! Decides whether a record of JSON input goes to the partition that its line names.
//!
//! Kafka's clients hash keys in different ways, so only the number makes a copy exact. In a topic with another number
//! of partitions, it would part the record from its key's later ones, so there the key chooses.

use views::record::Partition;

use crate::print;

/// What is known about the topic that gets the records.
#[derive(Clone, Debug)]
pub(crate) enum Placement {
    /// No line chooses: `--partition` does, or the input is not JSON.
    ByFlag,
    /// The topic is elastic, or does not exist yet.
    Elastic,
    Fixed {
        partition_count: u32,
        has_noted_difference: bool,
    },
    /// The lookup failed, which matters only if a line needs it.
    Unknown(client::Error),
}

impl Placement {
    /// The partition for a record, or `None` if its key chooses. So does a key that a flag gives to a copy.
    pub(crate) fn of(
        &mut self,
        named: Option<Partition>,
        gets_key: bool,
    ) -> Result<Option<u32>, client::Error> {
        match (self, named) {
            (Self::ByFlag, _) | (_, None) => Ok(None),
            (_, Some(Partition::Chosen(number))) => Ok(Some(number)),
            (Self::Elastic, _) => Ok(None),
            _ if gets_key => Ok(None),
            (Self::Unknown(error), _) => Err(error.clone()),
            (
                Self::Fixed { partition_count, has_noted_difference },
                Some(Partition::Source { number, count }),
            ) => {
                if count == Some(*partition_count) {
                    return Ok(Some(number));
                }
                if *partition_count > 1 && !std::mem::replace(has_noted_difference, true) {
                    let source = count.map_or_else(|| "no partition_count".to_owned(), |it| it.to_string());
                    print::note(&format_args!(
                        "note: the topic has {partition_count} partitions and the input has {source}, so each \
                         record's key chooses its partition"
                    ));
                }
                Ok(None)
            }
        }
    }
}
