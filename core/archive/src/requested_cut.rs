//! A cut as the cluster hands it to `backup create`. It is never stored.

use types::Codec;

use crate::common_cut::Topics;
use crate::exports::Topic;

/// One vnode's topics, without pieces. Each segment has a content with its end, unless no primary has confirmed that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct VnodeCut {
    pub settled: Vec<Topic>,
    /// Those that are arriving or leaving. Another vnode may have the same state of them, or a later one.
    pub moving: Vec<Topic>,
}

/// The topics of a whole cut. `is_atomic` says that it splits no transaction.
#[must_use]
pub fn merge(vnodes: Vec<VnodeCut>, is_atomic: bool) -> Topics {
    let mut topics = Topics::new();
    for VnodeCut { settled, moving } in vnodes {
        for topic in moving {
            topics.entry(topic.export.topic().0).or_insert(topic);
        }
        for topic in settled {
            topics.insert(topic.export.topic().0, topic);
        }
    }
    for topic in topics.values_mut() {
        topic.may_split_transactions = !is_atomic && topic.export.has_transactions();
    }
    topics
}
