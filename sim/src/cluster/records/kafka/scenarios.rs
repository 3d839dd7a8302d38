//! Scripted situations that the `kafka` world rarely reaches, or soon covers up with the next rebalance or commit.
//!
//! The clients and checks are that world's, but a client acts only when the script lets it, and never misbehaves.
//! Even seeds have a classic group, and odd ones a KIP-848 group, unless the script chooses.

use std::cell::Cell;
use std::rc::Rc;

use broker::test_hooks::TestHooks;
use broker::{Event, Request, Volume};
use bytes::Bytes;
use kafka::ErrorCode;
use kafka::batch::{self, Codec};
use kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{DeleteRecordsRequest, ProduceRequest};
use types::keyspace::KeyHash;
use types::{GroupName, NodeId, VnodeId};

use super::consumer::{Consumer, Group, Protocol};
use super::member::group_name;
use super::{Checked, Client, FIXED_TOPIC, Producer, name_of, unexpected};
use crate::cluster::client::Op;
use crate::cluster::records::scenarios::three_node_world;
use crate::cluster::records::topic_name;
use crate::cluster::world::World;
use crate::harness::{Options, Outcome, Simulation};
use crate::invariants::{Violation, control, ensure};

const SECOND: u64 = 1_000_000;
const STEP: u64 = SECOND / 100;
const TIMEOUT: u64 = 60 * SECOND;
/// The consumers: one without a group, and two members.
const READER: usize = 0;
const MEMBER: usize = 1;
const OTHER_MEMBER: usize = 2;

/// A batch's offset or error.
type Stored = Result<i64, ErrorCode>;

/// Where things are when a script starts.
#[derive(Clone, Copy)]
struct Roles {
    topic_vnode: VnodeId,
    topic_leader: NodeId,
    group_vnode: VnodeId,
    /// Not the topic's leader.
    coordinator: NodeId,
    /// Neither the topic's leader nor its primary.
    follower: NodeId,
}

/// A topic splits under a stable group, which nothing else rebalances.
pub fn split_under_group(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, roles| {
        world.consume_all(roles.follower)?;
        world.split_partition(roles.topic_leader)
    })
}

/// A topic splits under a `latest` group that has neither read nor committed. One member reads another topic,
/// whose older records then expire.
pub fn split_under_latest_group(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_leader, follower, .. }| {
        world.records.topics.push(topic_name(FIXED_TOPIC));
        world.create_missing_topics()?;
        let write_both = |world: &mut World| {
            [FIXED_TOPIC, 0].into_iter().try_for_each(|topic| {
                world.records.producers[0].topic = topic;
                world.write_all_keys(topic_leader)
            })
        };
        write_both(world)?;
        let group = world.kafka().groups.len();
        world.kafka().groups.push(Group::default());
        (world.consumer(OTHER_MEMBER).topic, world.consumer(OTHER_MEMBER).group) = (FIXED_TOPIC, group);
        let members = [MEMBER, OTHER_MEMBER];
        members.into_iter().try_for_each(|member| world.pass_history(member, follower))?;
        let await_positions = |world: &mut World, partitions: usize| {
            world.run_consumers(&members, follower, "the positions", |world| {
                world.consumer(MEMBER).offsets().len() == partitions
                    && !world.consumer(OTHER_MEMBER).positions.is_empty()
                    && world.consumer(OTHER_MEMBER).positions.values().all(Option::is_some)
            })
        };
        await_positions(world, 1)?;
        // A member that joined late has caused another rebalance, which is over once this one is.
        let until = world.clock.now + 3 * SECOND;
        world.run_consumers(&members, follower, "a stable group", |world| world.clock.now >= until)?;
        await_positions(world, 1)?;
        let history = world.consumer(OTHER_MEMBER).offsets();
        write_both(world)?;
        world.split_partition(topic_leader)?;
        await_positions(world, 2)?;
        let partitions = history.into_iter().map(|(partition, offset)| {
            DeleteRecordsPartition::default().with_partition_index(partition).with_offset(offset)
        });
        let topic = DeleteRecordsTopic::default().with_name(name_of(FIXED_TOPIC));
        let request =
            DeleteRecordsRequest::default().with_topics(vec![topic.with_partitions(partitions.collect())]);
        world.ask((Client::Consumer(READER), follower), 2, request, |_, response| {
            let is_done = response.topics[0].partitions.iter().all(|it| it.error_code == 0);
            if is_done { Ok(()) } else { unexpected(&response) }
        })?;
        world.await_responses()?;
        members.into_iter().for_each(|member| world.consumer(member).is_paused = false);
        Ok(())
    })
}

/// A `latest` consumer that assigns its own partitions first commits after a split, and then finds the new one.
pub fn split_under_assigner(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_leader, coordinator, .. }| {
        let add_partition = |world: &mut World, partition| {
            world.consumer(MEMBER).positions.insert(partition, None);
            world.repeat_until("the position", |world| {
                world.fetch_offsets(MEMBER, coordinator)?;
                world.await_responses().map(|()| world.consumer(MEMBER).offsets().contains_key(&partition))
            })
        };
        world.kafka().consumers.truncate(OTHER_MEMBER);
        world.pass_history(MEMBER, coordinator)?;
        (world.consumer(MEMBER).protocol, world.consumer(MEMBER).is_paused) = (Protocol::None, false);
        add_partition(world, 0)?;
        world.write_all_keys(topic_leader)?;
        world.split_partition(topic_leader)?;
        world.repeat_until("a commit", |world| {
            let commit = world.consumer(MEMBER).commit_without_membership();
            world.commit_offsets(MEMBER, coordinator, commit)?;
            world.await_responses().map(|()| world.summary.kafka_commits > 0)
        })?;
        add_partition(world, 1)
    })
}

/// A reader that is halfway through a split range moves to a node that has missed the split.
pub fn missed_split(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_vnode, topic_leader, follower, .. }| {
        (0..8).try_for_each(|_| world.write_all_keys(topic_leader))?;
        world.consume_all(follower)?;
        world.network.cut_replica = Some((follower, topic_vnode));
        world.split_partition(topic_leader)?;
        world.kafka().groups[0] = Group::default();
        world.consumer(READER).positions = [(0, Some(0))].into();
        for node in [topic_leader; 3].into_iter().chain([follower; 4]) {
            world.fetch_up_to(READER, node, (1, 1))?;
            world.await_responses()?;
        }
        Ok(())
    })
}

/// A new producer's second batch reaches the range while its first is held up on another node.
pub fn overtaken_batch(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_leader, follower, .. }| {
        let id = world.start_kafka_producer(topic_leader)?;
        world.node(follower).paused_until = world.clock.now + SECOND;
        for node in [follower, topic_leader] {
            world.add_batch(0, id);
            world.send_batches(0, (Client::Producer(0), node))?;
        }
        world.await_responses()?;
        world.drain_kafka_producer(topic_leader)
    })
}

/// Copies of a stored batch arrive in the next epoch, and at a node that has missed the topic's undo and split.
pub fn late_retries(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_vnode, topic_leader, follower, .. }| {
        let id = world.start_kafka_producer(topic_leader)?;
        world.add_batch(0, id);
        let batch = world.kafka().producers[0].first_batch();
        world.drain_kafka_producer(topic_leader)?;
        let before = world.retry_batch(follower, &batch)?;
        world.kafka().producers[0].raise_epoch();
        world.drain_kafka_producer(topic_leader)?;
        let fenced = world.retry_batch(follower, &batch)?;

        world.network.cut_replica = Some((follower, topic_vnode));
        let undo = wire::Request::MakeElastic { topic: Some(topic_name(0).into()) };
        world.request(topic_leader, Op::Alter(undo))?;
        world.repeat_until("an elastic topic", |world| Ok(world.clients.is_idle()))?;
        world.split_partition(topic_leader)?;
        world.run_until(world.clock.now + 20 * STEP)?;
        world.echo_batch(follower, &batch)?;
        world.run_until(world.clock.now + STEP)?;
        world.network.cut_replica = None;
        world.await_responses()?;
        let results = [fenced, world.retry_batch(follower, &batch)?];
        let expected = [ErrorCode::InvalidProducerEpoch, ErrorCode::InvalidTopicException].map(Err);
        ensure(before.is_ok() && results == expected, "KAFKA-OFFSET", || {
            format!("the retries of a batch got {results:?} instead of {expected:?}")
        })
    })
}

/// A producer without idempotence sends a batch to a paused node, and its next one before it has read the refusal.
pub fn batch_behind_refusal(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_leader, follower, .. }| {
        let id = world.start_kafka_producer(topic_leader)?;
        world.add_batch(0, id);
        let stored = world.kafka().producers[0].first_batch();
        world.drain_kafka_producer(topic_leader)?;
        // This opens the connection, which a paused node would not.
        _ = world.retry_batch(follower, &stored)?;

        let resumes_at = world.clock.now + 3 * SECOND / 2;
        world.node(follower).paused_until = resumes_at;
        let mut results = Vec::new();
        for (value, sent_at) in [("first", resumes_at - SECOND), ("second", resumes_at + 10 * STEP)] {
            world.run_until(sent_at)?;
            let record = batch::Record::new(0, None, Some(value.as_bytes()));
            results.push(world.echo_batch(follower, &kafka::client::batch(&[record], Codec::None, None))?);
        }
        world.await_responses()?;
        let results = Vec::from_iter(results.iter().map(|result| result.get()));
        ensure(results.iter().all(Result::is_err), "ABANDONED", || {
            format!("a batch from before a pause and the one behind it got {results:?}")
        })
    })
}

/// A KIP-848 member misses the response with its new epoch. It must get that epoch without joining again.
pub fn missed_epoch(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { coordinator, .. }| {
        world.set_group_protocol(Protocol::Consumer);
        world.consumer(MEMBER).is_paused = true;
        world.take_partition(MEMBER, coordinator)?;
        let old = world.consumer(MEMBER).member.generation;
        let next_epoch = |world: &mut World| -> Result<i32, Violation> {
            world.run_consumers(&[MEMBER, OTHER_MEMBER], coordinator, "another epoch", |world| {
                world.consumer(MEMBER).member.generation != old
            })?;
            Ok(world.consumer(MEMBER).member.generation)
        };
        let missed = next_epoch(world)?;
        world.consumer(MEMBER).member.miss_response(old);
        let repeated = next_epoch(world)?;
        world.consumer(MEMBER).is_paused = false;
        ensure(old < missed && missed <= repeated, "KAFKA-OWNER", || {
            format!("a member of epoch {old} missed epoch {missed}, and then got {repeated}")
        })
    })
}

/// A classic group's leader joins at one coordinator, and syncs that generation at its successor.
pub fn sync_at_successor(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, roles @ Roles { topic_leader, coordinator, .. }| {
        world.set_group_protocol(Protocol::Classic);
        world.consumer(MEMBER).member.delays_sync = true;
        world.run_consumers(&[MEMBER], coordinator, "a generation", |world| {
            world.consumer(MEMBER).member.unsynced.is_some()
        })?;
        let (generation, members) = world.consumer(MEMBER).member.unsynced.take().expect("awaited above");
        world.repeat_until("the assignment", |world| {
            let nodes = (world.depose_coordinator(roles)?, topic_leader);
            world.assign_next_topic(MEMBER, nodes, generation, (members.clone(), Vec::new()))?;
            world.await_responses().map(|()| !world.consumer(MEMBER).positions.is_empty())
        })
    })
}

/// A partition changes hands while its coordinator is paused. That node then gets a commit of the former owner.
pub fn deposed_coordinator(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, roles @ Roles { coordinator, .. }| {
        world.commit_once(MEMBER, coordinator)?;
        let commit = world.consumer(MEMBER).commit();
        world.node(coordinator).paused_until = world.clock.now + 5 * SECOND;
        let successor = world.depose_coordinator(roles)?;
        world.leave_group(MEMBER, successor)?;
        world.take_partition(OTHER_MEMBER, successor)?;
        world.commit_offsets(MEMBER, coordinator, commit)?;
        world.await_responses()?;
        world.fetch_offsets(OTHER_MEMBER, successor)
    })
}

/// A commit reaches the topic's vnode after one that the next coordinator has acknowledged.
pub fn late_commit(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, roles @ Roles { coordinator, .. }| {
        world.commit_once(MEMBER, coordinator)?;
        world.network.held_commits = Some(Vec::new());
        world.run_consumers(&[MEMBER], coordinator, "a commit to hold", |world| {
            world.network.held_commits.as_ref().is_some_and(|held| !held.is_empty())
        })?;
        let held = world.network.held_commits.take();
        let successor = world.depose_coordinator(roles)?;
        world.commit_once(MEMBER, successor)?;
        held.into_iter().flatten().try_for_each(|(node, event)| world.step(node, event))?;
        world.run_until(world.clock.now + SECOND)?;
        world.fetch_offsets(MEMBER, successor)
    })
}

/// A member releases one partition while its commit for another is in flight. Only KIP-848 accepts that commit.
pub fn commit_across_epochs(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_leader, coordinator, .. }| {
        let share_partitions = |world: &mut World, members: &[usize]| {
            world.run_consumers(members, coordinator, "equal shares", |world| {
                members.iter().all(|it| world.consumer(*it).offsets().len() == 2 / members.len())
            })?;
            world.await_responses()
        };
        world.split_partition(topic_leader)?;
        share_partitions(world, &[MEMBER])?;
        let earlier = world.consumer(MEMBER).commit();
        share_partitions(world, &[MEMBER, OTHER_MEMBER])?;
        let commit = world.consumer(MEMBER).commit_as_of(&earlier);
        let before = world.summary.kafka_commits;
        world.commit_offsets(MEMBER, coordinator, commit)?;
        world.await_responses()?;
        let is_stored = world.summary.kafka_commits > before;
        let protocol = &world.consumer(MEMBER).protocol;
        ensure(is_stored == (*protocol == Protocol::Consumer), "KAFKA-OWNER", || {
            format!("a {protocol:?} group's commit of the previous epoch: stored is {is_stored}")
        })
    })
}

/// One member joins at a coordinator that can no longer store the generation, and another at its successor.
pub fn unstored_generation(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, roles @ Roles { coordinator, .. }| {
        world.take_partition(MEMBER, coordinator)?;
        world.leave_group(MEMBER, coordinator)?;
        world.run_until(world.clock.now + SECOND)?;
        world.network.cut_replica = Some((coordinator, roles.group_vnode));
        let until = world.clock.now + SECOND;
        world.run_consumers(&[MEMBER], coordinator, "an attempt to join", |world| {
            world.clock.now >= until || !world.consumer(MEMBER).positions.is_empty()
        })?;
        let successor = world.depose_coordinator(roles)?;
        world.take_partition(OTHER_MEMBER, successor)
    })
}

/// Every replica of a segment is damaged. The consumers stop there, and go on once an operator accepts the loss.
pub fn lost_records(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_leader, follower, .. }| {
        world.records.loss.destroys_segments = true;
        if seed % 4 >= 2 {
            // The segment is then sealed before it is damaged.
            world.split_partition(topic_leader)?;
        }
        world.run_until(world.clock.now + 3 * SECOND)?;
        world.destroy_random_segment()?;
        world.boot_all();
        world.wait(World::convergence_blocker)?;
        world.write_all_keys(topic_leader)?;
        // Damage to different batches loses none.
        world.run_consumers(&[READER], follower, "the reader", |world| {
            let seen = &world.records.kafka.groups[0].progress.seen;
            world.records.kafka.gaps.stops >= 3 || world.records.model.required(0).is_subset(seen)
        })?;
        world.repeat_until("the consumers", |world| {
            world.accept_open_gaps()?;
            for index in [READER, MEMBER, OTHER_MEMBER] {
                world.run_kafka_consumer(index, follower)?;
            }
            Ok(world.find_unconsumed().is_none())
        })
    })
}

/// A reader's node is isolated, is in a minority, or withdraws. Like a real client, whose metadata comes from that
/// node, the reader stays until its connection fails.
pub fn cut_off_node(seed: u64, options: Options) -> Outcome {
    let (nodes, withdraws) = [(3, false), (5, false), (3, true)][(seed % 3) as usize];
    run(seed, options, nodes, |world, _| {
        let mut ids = world.ids();
        ids.rotate_left((seed / 3) as usize % nodes);
        let (minority, majority) = ids.split_at(nodes / 2);
        let node = minority[0];
        let healthy = majority[0];
        world.consume_all(node)?;
        world.kafka().consumers.truncate(1);
        world.consumer(READER).node = Some(node);
        if withdraws {
            world.step(node, Event::VolumeTested(Volume::Log, Some("gone".to_owned())))?;
        } else {
            let links = minority.iter().flat_map(|a| majority.iter().flat_map(|b| [(*a, *b), (*b, *a)]));
            world.network.links.cut.extend(links);
        }
        let deadline = world.clock.now + 20 * SECOND;
        world.run_until(world.clock.now + 3 * SECOND)?;
        world.write_all_keys(healthy)?;
        world.repeat_until("the reader", |world| {
            ensure(world.clock.now < deadline, "PARTITION", || format!("node {node} stalls a Kafka reader"))?;
            if world.requests_in_flight(Client::Consumer(READER)) == 0 {
                let node = world.consumer(READER).node.unwrap_or(healthy);
                world.fetch_partitions(READER, node)?;
            }
            Ok(world.find_unconsumed().is_none())
        })?;
        world.heal_network();
        world.step(node, Event::VolumeTested(Volume::Log, None))?;
        world.repeat_until("the port to reopen", |world| Ok(world.is_kafka_port_open(node)))
    })
}

/// A reader is referred to the follower in its rack, whose disk then hangs: briefly, and for longer than the reader
/// may take.
pub fn lagging_follower(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world, Roles { topic_leader, follower, .. }| {
        world.kafka().consumers.truncate(1);
        world.consume_all(topic_leader)?;
        world.consumer(READER).set_rack(control::rack(follower));
        world.repeat_until("a referral", |world| {
            world.fetch_partitions(READER, topic_leader)?;
            world.await_responses()?;
            Ok(world.consumer(READER).node == Some(follower))
        })?;
        for hang in [SECOND / 10, 5 * SECOND] {
            let deadline = world.clock.now + 4 * SECOND;
            world.node(follower).hung_until[Volume::Log as usize] = world.clock.now + hang;
            for _ in 0..2 {
                world.write_all_keys(topic_leader)?;
                world.repeat_until("the reader", |world| {
                    world.fetch_partitions(READER, follower)?;
                    world.await_responses()?;
                    Ok(world.find_unconsumed().is_none())
                })?;
            }
            ensure(world.clock.now < deadline, "LIVENESS", || {
                format!("follower {follower} stalls its reader")
            })?;
            world.run_until(world.clock.now + hang)?;
        }
        Ok(())
    })
}

/// After the script, all consumers must get every record, including a new one of each key.
fn run(
    seed: u64,
    options: Options,
    nodes: usize,
    script: impl FnOnce(&mut World, Roles) -> Checked,
) -> Outcome {
    let mut world = three_node_world(seed, options);
    // With this many replicas, no minority takes a quorum with it.
    (world.setup.vnodes, world.setup.vnode_replicas, world.setup.nodes_max) = (4, nodes, nodes);
    let settings = world.records.settings.as_mut().expect("the world has records");
    (settings.replication_factor, settings.split_rate) = (nodes, None);
    (3..nodes).for_each(|_| _ = world.add_node());
    world.records.kafka.add_group(0, Protocol::None, &mut world.records.rng);
    (world.healing, world.records.kafka.has_long_sessions) = (true, true);
    world.run_script(|world| {
        let roles = world.set_up_kafka_scenario()?;
        script(world, roles)?;
        world.await_responses()?;
        world.network.cut_replica = None;
        world.write_all_keys(roles.topic_leader)?;
        world.consume_all(roles.coordinator)
    })
}

impl World {
    fn set_up_kafka_scenario(&mut self) -> Result<Roles, Violation> {
        self.boot_all();
        self.wait(Self::convergence_blocker)?;
        self.create_missing_topics()?;
        self.write_all_keys(self.ids()[0])?;
        let mut found = None;
        self.repeat_until("vnodes with different leaders", |world| {
            found = (1..64).find_map(|group| Some((group, world.roles_with(group)?)));
            Ok(found.is_some())
        })?;
        let (group, roles) = found.expect("awaited above");
        let protocol = if self.seed.is_multiple_of(2) { Protocol::Classic } else { Protocol::Consumer };
        let members =
            [MEMBER, OTHER_MEMBER].map(|_| Consumer::new(group, 0, protocol, &mut self.records.rng));
        self.kafka().consumers.extend(members);
        self.kafka().groups.resize_with(group + 1, Group::default);
        Ok(roles)
    }

    fn roles_with(&self, group: usize) -> Option<Roles> {
        let ring = &self.nodes.values().next()?.process.as_ref()?.node.cluster_metadata().topology()?.ring;
        let locate = |topic: &str| {
            let vnode = ring.route(KeyHash::Xxh32.of(topic.as_bytes()))?;
            Some((vnode, self.leader(vnode)?.0))
        };
        let (topic_vnode, topic_leader) = locate(&topic_name(0))?;
        let group = GroupName::new(group_name(group).as_bytes()).ok()?;
        let (group_vnode, coordinator) = locate(group.coordinator_topic().as_str())?;
        let primary = self.pipeline_ranges().first()?.1;
        let follower = self.ids().into_iter().find(|id| *id != topic_leader && Some(*id) != primary)?;
        (coordinator != topic_leader).then_some(Roles {
            topic_vnode,
            topic_leader,
            group_vnode,
            coordinator,
            follower,
        })
    }

    /// Lets time pass between the calls of `step`, until one returns `true`.
    fn repeat_until(
        &mut self,
        goal: &str,
        mut step: impl FnMut(&mut Self) -> Result<bool, Violation>,
    ) -> Checked {
        let deadline = self.clock.now + TIMEOUT;
        while !step(self)? {
            ensure(self.clock.now < deadline, "LIVENESS", || {
                format!("timed out waiting for {goal}: {:?}", self.find_unconsumed())
            })?;
            self.run_until(self.clock.now + STEP)?;
            self.check_kafka_sockets()?;
        }
        Ok(())
    }

    fn run_consumers(
        &mut self,
        indexes: &[usize],
        via: NodeId,
        goal: &str,
        is_done: impl Fn(&mut Self) -> bool,
    ) -> Checked {
        self.repeat_until(goal, |world| {
            if is_done(world) {
                return Ok(true);
            }
            indexes.iter().try_for_each(|index| world.run_kafka_consumer(*index, via)).map(|()| false)
        })
    }

    fn await_responses(&mut self) -> Checked {
        self.repeat_until("the responses", |world| Ok(world.kafka().sockets.values().all(|it| it.is_idle())))
    }

    fn consume_all(&mut self, via: NodeId) -> Checked {
        let all = Vec::from_iter(0..self.kafka().consumers.len());
        self.run_consumers(&all, via, "the consumers", |world| world.find_unconsumed().is_none())?;
        self.await_responses()
    }

    /// Makes a consumer a paused `latest` one, whose group needs none of the records so far.
    fn pass_history(&mut self, index: usize, via: NodeId) -> Checked {
        let Consumer { group, topic, .. } = *self.consumer(index);
        let reader = Consumer::new(group, topic, Protocol::None, &mut self.records.rng);
        let member = std::mem::replace(self.consumer(index), reader);
        self.run_consumers(&[index], via, "the history", |world| {
            world.records.model.required(topic).is_subset(&world.records.kafka.groups[group].progress.seen)
        })?;
        self.await_responses()?;
        *self.consumer(index) = member;
        (self.consumer(index).resets_to_end, self.consumer(index).is_paused) = (true, true);
        Ok(())
    }

    fn start_kafka_producer(&mut self, via: NodeId) -> Result<(i64, i16), Violation> {
        let producer = Producer::new(0, &mut self.records.rng);
        self.kafka().producers.push(producer);
        let mut id = None;
        self.repeat_until("a producer id", |world| {
            id = world.kafka().producers[0].id_and_epoch;
            world.run_kafka_producer(0, via).map(|()| id.is_some())
        })?;
        Ok(id.expect("awaited above"))
    }

    /// Stores the producer's batches, and a last one.
    fn drain_kafka_producer(&mut self, via: NodeId) -> Checked {
        self.records.is_draining = true;
        self.repeat_until("the acknowledgements", |world| {
            world.run_kafka_producer(0, via).map(|()| world.kafka().producers[0].is_finished())
        })
    }

    /// Sends a batch of partition 0 again, on another connection. The result is a timeout until the response arrives.
    fn echo_batch(&mut self, via: NodeId, batch: &Bytes) -> Result<Rc<Cell<Stored>>, Violation> {
        let data = PartitionProduceData::default().with_records(Some(batch.clone()));
        let topic = TopicProduceData::default().with_name(name_of(0)).with_partition_data(vec![data]);
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        let result: Rc<Cell<Stored>> = Rc::new(Cell::new(Err(ErrorCode::RequestTimedOut)));
        let slot = Rc::clone(&result);
        self.ask((Client::Echo(0), via), 9, request, move |_, response| {
            let found = &response.responses[0].partition_responses[0];
            slot.set(ErrorCode::try_from_code(found.error_code).map_or(Ok(found.base_offset), Err));
            Ok(())
        })?;
        Ok(result)
    }

    fn retry_batch(&mut self, via: NodeId, batch: &Bytes) -> Result<Stored, Violation> {
        let mut result = Err(ErrorCode::RequestTimedOut);
        self.repeat_until("a retry's final result", |world| {
            let slot = world.echo_batch(via, batch)?;
            world.await_responses()?;
            result = slot.get();
            Ok(!matches!(
                result,
                Err(ErrorCode::RequestTimedOut
                    | ErrorCode::NotEnoughReplicas
                    | ErrorCode::NotLeaderOrFollower)
            ))
        })?;
        Ok(result)
    }

    fn set_group_protocol(&mut self, protocol: Protocol) {
        [MEMBER, OTHER_MEMBER].into_iter().for_each(|member| self.consumer(member).protocol = protocol);
    }

    fn take_partition(&mut self, member: usize, via: NodeId) -> Checked {
        self.run_consumers(&[member], via, "an assignment", |world| {
            !world.consumer(member).positions.is_empty()
        })
    }

    fn commit_once(&mut self, member: usize, via: NodeId) -> Checked {
        let before = self.summary.kafka_commits;
        self.run_consumers(&[member], via, "a commit", |world| world.summary.kafka_commits > before)
    }

    /// Returns the successor, of which the coordinator does not hear.
    fn depose_coordinator(
        &mut self,
        Roles { coordinator, group_vnode, .. }: Roles,
    ) -> Result<NodeId, Violation> {
        self.network.cut_replica = Some((coordinator, group_vnode));
        let leader = |world: &Self| world.leader(group_vnode).map_or(coordinator, |(id, _)| id);
        self.repeat_until("an election", |world| Ok(leader(world) != coordinator))?;
        Ok(leader(self))
    }

    fn split_partition(&mut self, via: NodeId) -> Checked {
        let name = topic_name(0);
        let range = self.pipeline_ranges()[0].0.seq.0;
        let split = wire::Request::SplitRange { topic: Some(name.clone().into()), range };
        self.send_request(via, Op::Split(name), Request::Wire(split))?;
        self.repeat_until("the split", |world| {
            Ok(world.clients.is_idle() && world.pipeline_ranges().len() == 2)
        })
    }

    /// Writes native records with the same keys each time, until they are acknowledged.
    fn write_all_keys(&mut self, via: NodeId) -> Checked {
        let before = self.summary.records_acknowledged;
        let topic = self.records.producers[0].topic;
        self.repeat_until("a write", |world| {
            let is_done = world.summary.records_acknowledged > before;
            if !is_done && world.records.producers[0].is_idle() {
                world.produce_keys(
                    via,
                    0,
                    (0..8).map(|key| Some(format!("k{topic}-{key}").into())).collect(),
                )?;
            }
            Ok(is_done)
        })
    }
}
