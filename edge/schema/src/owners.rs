//! Who may see a schema. Any producer can name any id, and decoding would then show that schema's fields.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use crate::registry::context_of;

/// What a reader may read, if that is not every topic.
pub trait Rights: Sync {
    fn may_read_any(&self, owners: Arc<Owners>) -> Pin<Box<dyn Future<Output = bool> + Send + '_>>;
}

/// The topics whose readers may see a schema.
///
/// The subjects `TOPIC-key`, `TOPIC-value` and `TOPIC-RECORD` belong to `TOPIC`. A record's name alone has no hyphen,
/// and stands for a topic of that name, so that a grant can cover it or its namespace.
#[derive(Debug, Default)]
pub struct Owners(BTreeSet<String>);

impl Owners {
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.0.contains(topic)
    }

    pub(crate) fn add_subject(&mut self, subject: &str) {
        let name = &subject[context_of(subject).map_or(0, str::len)..];
        self.0.insert(name.rsplit_once('-').map_or(name, |(topic, _)| topic).to_owned());
    }
}
