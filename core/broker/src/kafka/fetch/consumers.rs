//! Notes what splits need to know of Kafka's consumers: who reads an elastic topic, and where a member begins.

use types::TopicId;

use crate::api::event::ConnectionId;
use crate::api::kafka::fetch::Fetch;
use crate::api::session::Session;
use crate::context::Context;
use crate::runtime::InternalEvent;
use crate::runtime::start_watches::Partition;

pub(super) fn note_fetch(ctx: &mut Context, connection: ConnectionId, session: &Session, fetch: &Fetch) {
    for of_topic in fetch.partitions.chunk_by(|a, b| a.topic == b.topic) {
        note_reader(
            ctx,
            connection,
            session,
            of_topic[0].topic,
            of_topic.iter().map(|asked| asked.partition),
        );
    }
    for idle in &fetch.idle.topics {
        note_reader(
            ctx,
            connection,
            session,
            idle.id,
            idle.partitions.keys().map(|(_, partition)| *partition),
        );
    }
    for asked in fetch.partitions.iter().filter(|asked| !asked.continues) {
        let partition = Partition { topic: asked.topic, number: asked.partition };
        ctx.rt.start_watches.on_fetched(connection, &session.client(), partition, asked.offset);
    }
}

fn note_reader(
    ctx: &mut Context,
    connection: ConnectionId,
    session: &Session,
    topic: TopicId,
    partitions: impl Iterator<Item = u32>,
) {
    if !ctx.meta.resolve(topic).is_ok_and(|live| live.vnode().can_hold_splits(topic)) {
        return;
    }
    let now = ctx.rt.now;
    ctx.rt.elastic_readers.on_fetch(now, connection, session.client(), topic, partitions);
    if ctx.rt.elastic_readers.begin_matching() {
        ctx.emit(InternalEvent::NewElasticReaders);
    }
}
