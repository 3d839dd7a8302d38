//! Converts between wire messages and broker messages, as the server does.

use broker::{
    AdminRequest, FetchFormat, Fetched, Membership, RangeInfo, RangeState, Reply, Request, TopicSummary,
};
use bytes::Bytes;
use wire::request::checksum;
use wire::response::{self, Batch, BatchPage, GroupNames, Page, TopicInfo, TopicState, TopicSummaries};
use wire::{Payload, Reason, Response};

/// Converts a wire request to a broker request.
pub(super) fn request(request: wire::Request) -> Result<Request, Reason> {
    use wire::Request as R;
    Ok(match request {
        R::CreateTopic { topic, keyspace_bits } => Request::CreateTopic { topic, keyspace_bits },
        R::Produce(wire::request::Produce { topic, records, count }) => {
            let crc = checksum(&records);
            Request::Produce(broker::Produce {
                compression: types::Compression::None,
                topic,
                records,
                count,
                crc,
                sequence: None,
            })
        }
        R::ProduceBatch(wire::request::ProduceBatch { topic, crc, records, count, .. }) => {
            Request::Produce(broker::Produce {
                compression: types::Compression::None,
                topic,
                records,
                count,
                crc,
                sequence: None,
            })
        }
        R::Fetch(fetch) => fetch_request(fetch, FetchFormat::Records),
        R::FetchBatches(fetch) => fetch_request(fetch, FetchFormat::Batches),
        R::Commit(wire::request::Commit { topic, group, cursor }) => {
            Request::Commit(broker::Commit { topic, group, cursor })
        }
        R::LeaveGroup { topic, group, member } => Request::LeaveGroup(Membership { topic, group, member }),
        R::Subscribe(wire::request::Subscribe { topic, group, member, window, max }) => {
            let membership = Membership { topic, group, member };
            Request::Subscribe(broker::Subscribe { consumer: membership, window, max, notices: false })
        }
        R::StreamAck(wire::request::StreamAck { topic, group, member, cursor, count }) => {
            let membership = Membership { topic, group, member };
            Request::StreamAck(broker::StreamAck { consumer: membership, cursor, count })
        }
        R::ListTopics { prefix, after, max } => {
            Request::Admin(AdminRequest::ListTopics { prefix, after, max })
        }
        R::DescribeTopic { topic, from_range, max } => {
            Request::Admin(AdminRequest::DescribeTopic { topic, from_range, max })
        }
        R::SealTopic { topic } => Request::Admin(AdminRequest::SealTopic { topic }),
        R::DeleteTopic { topic } => Request::Admin(AdminRequest::DeleteTopic { topic }),
        R::SplitRange { topic, range } => Request::Admin(AdminRequest::SplitRange { topic, range }),
        R::MergeRanges { topic, a, b } => Request::Admin(AdminRequest::MergeRanges { topic, a, b }),
        R::SeekTime { topic, at_ms } => Request::Admin(AdminRequest::SeekTime { topic, at_ms }),
        R::ListGroups { topic, after, max } => Request::Admin(AdminRequest::ListGroups { topic, after, max }),
        R::ResetGroup(reset) => Request::Admin(AdminRequest::ResetGroup(reset)),
        R::CreateGroup(create) => Request::Admin(AdminRequest::CreateGroup(create)),
        R::DeleteGroup { topic, group, .. } => Request::Admin(AdminRequest::DeleteGroup { topic, group }),
        R::GroupLag { topic, group, from_range, max } => {
            Request::Admin(AdminRequest::GroupLag { topic, group, from_range, max })
        }
        R::DescribeGroup { topic, group } => Request::Admin(AdminRequest::DescribeGroup { topic, group }),
        R::Routes { topic } => Request::Routes { topic },
        // This world sends no user or ACL requests.
        _ => return Err(Reason::UnknownApiKey),
    })
}

fn fetch_request(fetch: wire::request::Fetch, format: FetchFormat) -> Request {
    let wire::request::Fetch { topic, cursor, group, member, max, wait_ms } = fetch;
    Request::Fetch(broker::Fetch { topic, cursor, group, member, max, wait_ms, format, scan: None })
}

/// Converts a broker reply to a wire response.
pub(super) fn response(reply: Reply, batches: bool) -> Response {
    Response::Ok(match reply {
        Reply::Created | Reply::Committed | Reply::LeftGroup | Reply::Done => Payload::Empty,
        Reply::Stored(count) => Payload::Stored(count),
        Reply::Producer { id, now } => Payload::Producer { id: id.0, now_ms: now.0 },
        Reply::Routes(routes) => Payload::Routes(routes),
        Reply::Fetched(fetched) if batches => Payload::Batches(batch_page(fetched)),
        Reply::Fetched(fetched) => Payload::Page(page(fetched)),
        Reply::Topics(topics, more) => {
            Payload::Topics(TopicSummaries { topics: topics.into_iter().map(summary).collect(), more })
        }
        Reply::Topic(topic, ranges, more) => {
            let ranges = ranges.into_iter().map(range).collect();
            Payload::Topic(TopicInfo { summary: summary(topic), ranges, more })
        }
        Reply::Split { left, right } => Payload::Split { left, right },
        Reply::Merged { child } => Payload::Merged(child),
        Reply::GroupReset { lag_before, lag_after } => Payload::GroupReset { lag_before, lag_after },
        Reply::Cursor(cursor) => Payload::Cursor(cursor),
        Reply::Groups(names, more) => Payload::Groups(GroupNames { names, more }),
        Reply::Group(group) => Payload::Group(response::GroupInfo {
            generation: group.generation,
            members: group.members.into_iter().map(member).collect(),
            lag: group.lag,
            lag_exact: group.lag_exact,
        }),
        Reply::GroupLag(lag) => Payload::GroupLag(*lag),
        Reply::Failed(reason) => return Response::Error(reason),
        _ => return Response::Error(Reason::InternalError),
    })
}

fn member(member: broker::MemberInfo) -> response::MemberInfo {
    response::MemberInfo { name: member.name, ranges: member.ranges, idle_ms: member.idle_ms }
}

/// Converts fetched records to the page format used by fetch responses and pushes.
pub(super) fn page(fetched: Fetched) -> Page {
    let records: Vec<Bytes> = fetched.slices.into_iter().map(|slice| slice.records).collect();
    Page { count: fetched.count, records, next_cursor: fetched.cursor, lost: fetched.lost }
}

fn batch_page(fetched: Fetched) -> BatchPage {
    let batch = |slice: broker::RecordSlice| Batch {
        compression: types::Compression::None,
        append_time: slice.append_time.0,
        count: slice.count,
        crc: checksum(&slice.records),
        records: slice.records,
    };
    BatchPage {
        batches: fetched.slices.into_iter().map(batch).collect(),
        next_cursor: fetched.cursor,
        lost: fetched.lost,
        ..BatchPage::default()
    }
}

fn summary(topic: TopicSummary) -> response::TopicSummary {
    response::TopicSummary {
        name: topic.name,
        state: if topic.sealed { TopicState::Sealed } else { TopicState::Active },
        keyspace_bits: topic.keyspace_bits,
        ranges: topic.ranges,
        active_ranges: topic.active_ranges,
        segments: topic.segments,
        bytes: topic.bytes,
        groups: topic.groups,
    }
}

fn range(range: RangeInfo) -> response::RangeInfo {
    response::RangeInfo {
        range: range.range,
        state: match range.state {
            RangeState::Active => response::RangeState::Active,
            RangeState::Sealed => response::RangeState::Sealed,
            RangeState::Replaced => response::RangeState::Replaced,
        },
        key_start: range.key_start,
        key_end: range.key_end,
        parents: range.parents,
        segments: range.segments,
        records: range.records,
        bytes: range.bytes,
    }
}
