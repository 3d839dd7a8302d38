//! Gives the chosen topic another name, before anything is planned.
//!
//! Only the topic's own row has the name. Ranges, segments and group positions refer to the topic's id.

use metadata::vnode::{Export, Topic};
use types::TopicName;
use types::codec::Codec as _;

use crate::manifest::Manifest;
use crate::{Error, Result};

/// Renames the only topic of `manifest`, and returns a warning.
pub(super) fn apply(manifest: &mut Manifest, name: &TopicName) -> Result<String> {
    let only = manifest.topics.pop_first().filter(|_| manifest.topics.is_empty());
    let (old, mut topic) =
        only.ok_or_else(|| Error::Target("a new name needs exactly one topic".to_owned()))?;
    topic.export = renamed(&topic.export, name)
        .ok_or_else(|| Error::Target(format!("the metadata of topic {old} cannot be renamed")))?;
    manifest.topics.insert(name.to_string(), topic);
    Ok(format!("ACL entries match topics by name, so those for {old} may not apply to {name}"))
}

/// Replaces the encoded row. The decoder validates the result, and rebuilds the index of names.
fn renamed(export: &Export, name: &TopicName) -> Option<Export> {
    let (id, row) = export.topic();
    let wanted = Topic { name: name.clone(), ..row.clone() };
    let [old, new] = [row, &wanted].map(|row| (id, row.clone()).to_bytes());
    let bytes = export.encode();
    let at = bytes.windows(old.len()).position(|window| window == &old[..])?;
    let bytes = [&bytes[..at], &new[..], &bytes[at + old.len()..]].concat();
    Export::decode(bytes.into()).ok().filter(|export| export.topic() == (id, &wanted))
}
