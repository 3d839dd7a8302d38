//! Rules 2 to 4, for one topic.

use super::board::Board;
use super::cluster::{Cluster, Counts};
use super::{Move, Range, Topic, disks, leaders, numbers, traffic};

/// The moves that bring a topic closer to rules 2 to 4, busy ranges first. Each range has at most one.
///
/// `counts` has all of the topic's ranges, and follows the moves. `ranges` are those that may move now, so a large
/// topic can be planned in parts. The cluster's loads include them.
///
/// The moves should be stored together, because two of them may be an exchange. So `moves_max` should be at least two.
pub fn balance(
    cluster: &mut Cluster,
    topic: Topic<'_>,
    counts: &mut Counts,
    ranges: &[Range<'_>],
    moves_max: usize,
) -> Vec<Move> {
    let mut board = Board::new(cluster, topic, counts, ranges, moves_max);
    leaders::even_out(&mut board);
    traffic::even_out(&mut board);
    // After the load, so that the followers which a new node gets first are those that matter.
    numbers::even_out(&mut board);
    disks::even_out(&mut board);
    board.into_moves()
}
