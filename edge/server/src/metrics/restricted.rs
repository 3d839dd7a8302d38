//! Takes the topics and groups that deny rules hide from a reader out of the metrics. Totals still include them.

use broker::api::session::Resource;
use broker::{Node, Operation, Session};
use prometheus::proto::{Metric, MetricFamily};
use types::collections::SortedSet;
use types::limits::GROUP_NAME_BYTES_MAX;

use super::topic_list::TopicList;
use crate::driver::WeakCoreHandle;

/// Requests run between two pages.
const PAGE_NAMES: usize = 1024;

/// A reader who has deny rules. Its methods return `None` if the core does not answer.
pub struct RestrictedReader<'a> {
    pub core: &'a WeakCoreHandle,
    pub session: &'a Session,
}

/// As the metrics show it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Topic(String),
    Group(String),
}

impl RestrictedReader<'_> {
    pub async fn filter_families(&self, mut families: Vec<MetricFamily>) -> Option<Vec<MetricFamily>> {
        let mut names = Vec::new();
        for family in &families {
            names.extend(family.get_metric().iter().flat_map(names_in));
        }
        let hidden = self.find_hidden(&names).await?;
        for family in &mut families {
            family.mut_metric().retain(|metric| !names_in(metric).any(|name| hidden.contains(&name)));
        }
        Some(families)
    }

    pub async fn filter_topics(&self, list: &TopicList) -> Option<TopicList> {
        let mut names = Vec::new();
        for row in &list.topics {
            names.push(Name::Topic(row.name.clone()));
            names.extend(row.groups.iter().cloned().map(Name::Group));
        }
        let hidden = self.find_hidden(&names).await?;
        let mut visible = TopicList::default();
        for row in &list.topics {
            if !hidden.contains(&Name::Topic(row.name.clone())) {
                let mut row = row.clone();
                row.groups.retain(|group| !hidden.contains(&Name::Group(group.clone())));
                visible.topics.push(row);
            }
        }
        Some(visible)
    }

    async fn find_hidden(&self, names: &[Name]) -> Option<SortedSet<Name>> {
        let mut hidden = SortedSet::new();
        for page in names.chunks(PAGE_NAMES) {
            let mut page = page.to_vec();
            let session = self.session.clone();
            let keep_hidden = move |node: &Node| {
                page.retain(|name| name.is_hidden(node, &session));
                page
            };
            hidden.extend(self.core.inspect(keep_hidden).await?);
        }
        Some(hidden)
    }
}

impl Name {
    fn is_hidden(&self, node: &Node, session: &Session) -> bool {
        let resource = match self {
            Self::Topic(name) => Resource::Topic(name.as_bytes()),
            // An escaped or shortened name would miss the rule for the real one.
            Self::Group(name) if name.contains('\\') || name.len() > GROUP_NAME_BYTES_MAX => return true,
            Self::Group(name) => Resource::Group(name.as_bytes()),
        };
        node.is_denied(session, Operation::Describe, resource)
    }
}

fn names_in(metric: &Metric) -> impl Iterator<Item = Name> {
    metric.get_label().iter().filter_map(|label| match label.name() {
        "topic" => Some(Name::Topic(label.value().to_owned())),
        "group" if !label.value().is_empty() => Some(Name::Group(label.value().to_owned())),
        _ => None,
    })
}
