//! Property tests that keep adding vnodes to a ring while topics are created and split: P-4 and P-5.
//!
//! The ring has 32 equal slots. Adding a vnode uses a simplified version of the real procedure: narrow the
//! token range, fence, copy, remove, widen. It may be interrupted after any command, and then restarts from
//! the beginning.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use malachi_metadata::vnode::{
    Command, CreateTopic, Migration, MigrationId, Ownership, Refusal, Reply, SetOwnership, TokenRange, Vnode,
};
use proptest::prelude::*;
use types::collections::SortedMap;
use types::keyspace::KeyHash;
use types::{FenceToken, RangeId, TopicId, TopicName};

const SLOTS: u32 = 32;
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const LEASE: FenceToken = FenceToken(1);

/// The zero-based ring slot of a name.
fn slot(name: &str) -> u32 {
    KeyHash::Xxh32.of(name.as_bytes()) / (u32::MAX / SLOTS + 1)
}

/// The last hash in a slot.
fn end_of(token: u32) -> u32 {
    (token + 1).wrapping_mul(u32::MAX / SLOTS + 1).wrapping_sub(1)
}

struct Ring {
    version: u64,
    /// By token.
    vnodes: SortedMap<u32, Vnode>,
    last_topic_id: u128,
}

fn run(vnode: &mut Vnode, command: &Command) -> Reply {
    vnode.apply(vnode.applied().next(), &command.encode())
}

impl Ring {
    fn new() -> Self {
        Self { version: 0, vnodes: SortedMap::from([(0, Vnode::default())]), last_topic_id: 0 }
    }

    /// The token of the vnode that owns a slot: the first at or after it, wrapping around.
    fn route(&self, slot: u32) -> u32 {
        let successor = self.vnodes.range(slot..).next();
        *successor.or_else(|| self.vnodes.iter().next()).unwrap().0
    }

    fn owner(&mut self, name: &str) -> &mut Vnode {
        let token = self.route(slot(name));
        self.vnodes.get_mut(&token).unwrap()
    }

    fn create(&mut self, name: &'static str) -> Reply {
        self.last_topic_id += 1;
        let id = TopicId(self.last_topic_id);
        let name_bytes = Bytes::from_static(name.as_bytes());
        let create = CreateTopic::new(name_bytes, id, 4);
        run(self.owner(name), &Command::CreateTopic(create))
    }

    fn split(&mut self, name: &str, pick: usize) -> Option<Reply> {
        let vnode = self.owner(name);
        let (topic, _) = vnode.topic_by_name(&TopicName::new(name.as_bytes()).unwrap())?;
        let ranges: Vec<RangeId> = vnode.active_ranges_of(topic).map(|(id, _)| id).collect();
        let range = ranges[pick % ranges.len()];
        Some(run(vnode, &Command::SplitRange { range }))
    }

    /// Adds a vnode. The procedure restarts whenever `interrupted` returns true after a command. `inspect`
    /// checks the two vnodes between commands.
    fn add(&mut self, token: u32, mut interrupted: impl FnMut() -> bool, inspect: impl Fn(&Vnode, &Vnode)) {
        if self.vnodes.contains_key(&token) {
            return;
        }
        let owner = self.route(token);
        let predecessor = self.vnodes.range(..token).next_back().or_else(|| self.vnodes.iter().next_back());
        let predecessor = *predecessor.unwrap().0;
        let mut from = self.vnodes.remove(&owner).unwrap();
        let mut to = Vnode::default();
        let ring_version = self.version + 1;
        let id = MigrationId(u128::from(self.version) + 1);
        let ownership =
            |after, upto| Ownership::Tokens(TokenRange { after: end_of(after), upto: end_of(upto) });
        let narrowed = SetOwnership {
            ring_version,
            expected: from.ownership(),
            ownership: ownership(token, owner),
            lease: LEASE,
        };
        let widened = SetOwnership {
            ring_version,
            expected: to.ownership(),
            ownership: ownership(predecessor, token),
            lease: LEASE,
        };
        let gained = TokenRange { after: end_of(predecessor), upto: end_of(token) };
        'restart: loop {
            let mut step = |vnode: &mut Vnode, command: &Command| {
                let reply = run(vnode, command);
                assert!(!matches!(reply, Reply::Refused(_)), "{command:?}: {reply:?}");
                interrupted()
            };
            let stopped = step(&mut from, &Command::SetOwnership(narrowed));
            inspect(&from, &to);
            if stopped {
                continue 'restart;
            }
            let moving = from
                .topics()
                .filter(|(_, topic)| gained.covers(KeyHash::Xxh32.of(topic.name.as_str().as_bytes())));
            let moving: Vec<TopicId> = moving.map(|(id, _)| id).collect();
            for &topic in &moving {
                let migration = Migration { topic, id, lease: LEASE };
                if step(&mut from, &Command::BeginMigration(migration)) {
                    continue 'restart;
                }
            }
            for &topic in &moving {
                let export = Box::new(from.export(topic).unwrap());
                let stopped = step(&mut to, &Command::InsertTopic { export, lease: LEASE });
                inspect(&from, &to);
                if stopped || step(&mut from, &Command::ExtractTopic(Migration { topic, id, lease: LEASE })) {
                    continue 'restart;
                }
                inspect(&from, &to);
            }
            if !step(&mut to, &Command::SetOwnership(widened)) {
                break;
            }
        }
        self.version = ring_version;
        self.vnodes.insert(owner, from);
        self.vnodes.insert(token, to);
    }

    /// P-4: each topic exists only on its owning vnode, and its ranges partition its keyspace.
    fn check(&self, created: &[&str]) {
        for name in created {
            let topic_name = TopicName::new(name.as_bytes()).unwrap();
            for (token, vnode) in &self.vnodes {
                let is_owner = *token == self.route(slot(name));
                assert_eq!(vnode.owns(&topic_name), is_owner, "{name} on {token}");
                assert_eq!(vnode.topic_by_name(&topic_name).is_some(), is_owner, "{name} on {token}");
                assert_eq!(vnode.migrating().count(), 0);
            }
        }
        for vnode in self.vnodes.values() {
            for (id, topic) in vnode.topics() {
                let mut end = 0;
                for (_, range) in vnode.active_ranges_of(id) {
                    assert_eq!(range.span.start(), end);
                    end = range.span.end();
                }
                assert_eq!(end, topic.keyspace.size());
            }
        }
    }
}

/// A topic that is on both vnodes is identical on them, and a vnode refuses commands for a topic that it does
/// not own.
fn check_during_migration(from: &Vnode, to: &Vnode, names: &[&str]) {
    for name in names {
        let name = TopicName::new(name.as_bytes()).unwrap();
        let both = from.topic_by_name(&name).zip(to.topic_by_name(&name));
        if let Some(((id, _), _)) = both {
            assert_eq!(from.export(id), to.export(id));
        }
        for vnode in [from, to] {
            let Some((topic, _)) = vnode.topic_by_name(&name).filter(|_| !vnode.owns(&name)) else {
                continue;
            };
            let mut vnode = vnode.clone();
            let refused = run(&mut vnode, &Command::BeginDeletion { topic, purges: true });
            assert_eq!(refused, Reply::Refused(Refusal::NotOwner));
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Create(usize),
    Split(usize, usize),
    Add(u32),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        (0..NAMES.len()).prop_map(Step::Create),
        (0..NAMES.len(), 0..100_usize).prop_map(|(name, pick)| Step::Split(name, pick)),
        (0..SLOTS).prop_map(Step::Add),
    ];
    prop::collection::vec(step, 1..40)
}

/// The procedure restarts after its `n`-th command if `stops[n]` is true.
fn run_history(steps: &[Step], stops: &[bool]) -> Ring {
    let mut ring = Ring::new();
    let mut created = Vec::new();
    let mut stops = stops.iter().copied();
    for step in steps {
        match step {
            Step::Create(name) => {
                let name = NAMES[*name];
                if let Reply::TopicCreated { .. } = ring.create(name) {
                    created.push(name);
                } else {
                    assert!(created.contains(&name));
                }
            }
            Step::Split(name, pick) => {
                let reply = ring.split(NAMES[*name], *pick);
                assert_eq!(reply.is_some(), created.contains(&NAMES[*name]));
            }
            Step::Add(token) => {
                let names = created.clone();
                let inspect = |from: &Vnode, to: &Vnode| check_during_migration(from, to, &names);
                ring.add(*token, || stops.next().unwrap_or(false), inspect);
            }
        }
        ring.check(&created);
    }
    ring
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn every_topic_lives_on_its_owning_vnode(
        steps in steps(),
        stops in prop::collection::vec(any::<bool>(), 0..40),
    ) {
        let ring = run_history(&steps, &stops);
        let replayed = run_history(&steps, &stops);
        let bytes = |ring: &Ring| {
            ring.vnodes.iter().map(|(token, vnode)| (*token, vnode.encode_snapshot())).collect::<Vec<_>>()
        };
        prop_assert_eq!(bytes(&ring), bytes(&replayed));
        // Restarts only lengthen the log; the final state is the same.
        let uninterrupted = run_history(&steps, &[]);
        for (token, vnode) in &ring.vnodes {
            let expected = &uninterrupted.vnodes[token];
            prop_assert_eq!(vnode.overview(), expected.overview());
            for (id, _) in vnode.topics() {
                prop_assert_eq!(vnode.export(id), expected.export(id));
            }
        }
    }
}
