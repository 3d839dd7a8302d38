//! The order in which a connection's partitions are read. See `PartitionFetch::turn`.

use interface::api::kafka::fetch::{Error, PartitionData};
use types::collections::SharedSort;

use super::progress::Key;

/// What a fetch has done for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Advanced,
    /// It has or may have records, and got none.
    LeftOut,
}

impl Outcome {
    /// `None` for a partition that has nothing to read from `offset`.
    pub(super) fn of(
        result: Result<&PartitionData, &Error>,
        offset: u64,
        is_committed: bool,
    ) -> Option<Self> {
        match result {
            Ok(data) if data.next > offset => Some(Self::Advanced),
            Ok(data) => {
                let end = if is_committed { data.stable } else { data.bounds.end };
                (offset < end).then_some(Self::LeftOut)
            }
            Err(Error::Unavailable | Error::Storage | Error::Lost) => Some(Self::LeftOut),
            Err(_) => None,
        }
    }
}

/// A partition that wanted room in a response.
pub(super) struct Contender<'a> {
    pub(super) topic: &'a Key,
    pub(super) partition: u32,
    pub(super) turn: u64,
    pub(super) outcome: Outcome,
}

#[derive(Default)]
pub(super) struct Turns {
    /// The highest that a partition has been given.
    last: u64,
}

impl Turns {
    /// Takes the turns of one fetch, and returns the partitions whose turn changes, with the new one.
    pub(super) fn reassign<'a>(&mut self, mut contenders: Vec<Contender<'a>>) -> Vec<Contender<'a>> {
        let advanced = contenders.iter().filter(|contender| contender.outcome == Outcome::Advanced);
        let Some(first_served) = advanced.map(|contender| contender.turn).min() else {
            // A read that hangs may have reserved the whole response, and would again. Equal turns start at random.
            for contender in &mut contenders {
                contender.turn = 0;
            }
            return contenders;
        };
        // One that came before all that were served has had its turn too, or every fetch would wait for its read.
        contenders
            .retain(|contender| contender.outcome == Outcome::Advanced || contender.turn < first_served);
        // They keep their order, so one with oversized batches stays the first while no other is left out.
        contenders.shared_sort_by_key(|contender| contender.turn);
        for contender in &mut contenders {
            self.last += 1;
            contender.turn = self.last;
        }
        contenders
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Advanced, LeftOut};
    use super::*;

    /// The new turns of partitions that had the turns 1, 2, 3 and so on.
    fn turns_after(outcomes: &[Outcome]) -> Vec<u64> {
        let topic = Key::Invalid("t".into());
        let mut turns = Vec::from_iter(1..=outcomes.len() as u64);
        let mut contenders = Vec::new();
        for (partition, &outcome) in (0..).zip(outcomes) {
            contenders.push(Contender { topic: &topic, partition, turn: u64::from(partition) + 1, outcome });
        }
        for moved in (Turns { last: 10 }).reassign(contenders) {
            turns[moved.partition as usize] = moved.turn;
        }
        turns
    }

    #[test]
    fn partition_that_found_no_room_moves_to_the_front() {
        assert_eq!(turns_after(&[Advanced, LeftOut, Advanced]), [11, 2, 12]);
    }

    #[test]
    fn partition_that_came_first_and_delivered_nothing_does_not_stay_there() {
        assert_eq!(turns_after(&[LeftOut, Advanced, LeftOut]), [11, 12, 3]);
    }

    #[test]
    fn fetch_that_delivers_nothing_is_not_repeated_in_the_same_order() {
        assert_eq!(turns_after(&[LeftOut, LeftOut, LeftOut]), [0, 0, 0]);
    }
}
