// Runs the scenario that the first argument names. `Run.env` in part.py describes the variables.

import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { setTimeout } from "node:timers/promises";
import kafkajs from "kafkajs";

const { CompressionTypes, ConfigResourceTypes, Kafka, Partitioners } = kafkajs;
const { env } = process;
const kafka = new Kafka({ brokers: [env.BOOTSTRAP] });
const admin = kafka.admin();
const topic = `kafkajs-${randomUUID()}`;
const groupId = topic;

const scenarios = {
  async topicIsCreatedGrownAndDeleted() {
    await create(2);
    equal(await admin.createTopics({ topics: [{ topic }] }), false);
    await admin.createPartitions({ topicPartitions: [{ topic, count: 3 }] });
    await rejects(admin.createPartitions({ topicPartitions: [{ topic, count: 1 }] }), {
      type: "INVALID_PARTITIONS",
    });
    const { brokers } = await admin.describeCluster();
    await eventually(async () => {
      const [{ partitions }] = (await admin.fetchTopicMetadata({ topics: [topic] })).topics;
      equal(partitions.length, 3);
      ok(partitions.every(({ leader }) => brokers.some(({ nodeId }) => nodeId === leader)));
    });
    ok((await admin.listTopics()).includes(topic));
    await admin.deleteTopics({ topics: [topic] });
    await eventually(async () => ok(!(await admin.listTopics()).includes(topic)));
  },

  async alterConfigsReplacesAllSettings() {
    await create(1, [{ name: "retention.bytes", value: "1000000000" }]);
    const resource = { type: ConfigResourceTypes.TOPIC, name: topic };
    const alter = (name, value) =>
      admin.alterConfigs({ resources: [{ ...resource, configEntries: [{ name, value }] }] });
    await alter("retention.ms", "3600000");
    await rejects(alter("no.such.setting", "1"), { type: "INVALID_CONFIG" });
    await eventually(async () => {
      const [{ configEntries }] = (await admin.describeConfigs({ resources: [resource] })).resources;
      const own = configEntries.filter((it) => it.configSource === kafkajs.ConfigSource.TOPIC_CONFIG);
      deepEqual(
        own.map((it) => `${it.configName}=${it.configValue}`),
        ["retention.ms=3600000"],
      );
    });
  },

  async recordsSurviveEachCodec() {
    await create(1);
    const bytes = Buffer.from;
    const timestamp = `${Date.now()}`;
    const messages = [
      { key: bytes("k"), value: Buffer.alloc(100_000, 0xff), headers: { twice: [bytes("1"), bytes("2")] } },
      { key: bytes("tombstone"), value: null, headers: { empty: bytes("") } },
      { key: null, value: bytes(""), headers: {} },
    ].map((message) => ({ ...message, timestamp }));
    const producer = await connectProducer({ idempotent: true });
    for (const [index, compression] of [CompressionTypes.None, CompressionTypes.GZIP].entries()) {
      const [{ baseOffset }] = await producer.send({ topic, messages, compression });
      equal(Number(baseOffset), index * messages.length);
    }
    const { read } = await join();
    // A failed comparison lists a buffer with a line for each byte, and its diff takes quadratic memory.
    const fields = ({ key, value, headers, timestamp }) => [key, value?.toString("hex"), headers, timestamp];
    await eventually(() => deepEqual(read.map(fields), [...messages, ...messages].map(fields)));
  },

  async producerCreatesTopicAndUsesEachAcks() {
    const producer = await connectProducer();
    for (const acks of [-1, 0, 1]) {
      await producer.send({ topic, acks, messages: [{ key: "k", value: `${acks}` }] });
    }
    const { read } = await join();
    await eventually(() => deepEqual(values(read), [-1, 0, 1]));
  },

  async groupRebalancesOnJoinAndLeave() {
    await create(4);
    const send = (from) => produce(numbers(from, from + 4), (n) => ({ partition: n % 4 }));
    const first = await join();
    const second = await join();
    await eventually(() => deepEqual([first.partitions.length, second.partitions.length], [2, 2]));
    const [{ state, members }] = (await admin.describeGroups([groupId])).groups;
    deepEqual([state, members.length], ["Stable", 2]);
    await rejects(admin.deleteGroups([groupId]), (it) => it.groups[0].error.type === "NON_EMPTY_GROUP");
    await send(0);
    await eventually(async () => deepEqual(await committed(), [1, 1, 1, 1]));
    await second.consumer.disconnect();
    await eventually(() => equal(first.partitions.length, 4));
    await send(4);
    await eventually(() => deepEqual(values([...first.read, ...second.read]).sort(), numbers(0, 8)));
    equal(second.read.length, 2);
  },

  async commitIsResumedResetAndDeleted() {
    await create(1);
    await produce(numbers(0, 10));
    const { consumer } = await join({ autoCommit: false });
    const commit = { partition: 0, offset: "6", metadata: "note" };
    await consumer.commitOffsets([{ topic, ...commit }]);
    await consumer.disconnect();
    deepEqual(await admin.fetchOffsets({ groupId }), [{ topic, partitions: [commit] }]);
    await resumesWith(numbers(6, 10));
    await admin.setOffsets({ groupId, topic, partitions: [{ partition: 0, offset: "3" }] });
    await resumesWith(numbers(3, 10));
    // KafkaJS commits the offset -2 to mean "earliest".
    await admin.resetOffsets({ groupId, topic, earliest: true });
    deepEqual(await committed(), [-2]);
    await resumesWith(numbers(0, 10));
    ok((await admin.listGroups()).groups.some((group) => group.groupId === groupId));
    await admin.deleteGroups([groupId]);
    deepEqual(await committed(), [-1]);
  },

  async seekByTimeLooksInsideBatch() {
    await create(1);
    const start = Date.now() - 60_000;
    await produce(numbers(0, 10), (n) => ({ timestamp: `${start + 1000 * n}` }));
    const search = async (ms) => (await admin.fetchTopicOffsetsByTimestamp(topic, start + ms))[0].offset;
    deepEqual([await search(-1), await search(4000), await search(9001)], ["0", "4", "10"]);
    const { consumer, read } = await join();
    await eventually(() => equal(read.length, 10));
    consumer.seek({ topic, partition: 0, offset: await search(6500) });
    await eventually(() => deepEqual(values(read).slice(10), [7, 8, 9]));
  },

  async groupSkipsDeletedRecords() {
    await create(1);
    await produce(numbers(0, 10));
    await admin.setOffsets({ groupId, topic, partitions: [{ partition: 0, offset: "2" }] });
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: "5" }] });
    deepEqual(await admin.fetchTopicOffsets(topic), [{ partition: 0, offset: "10", high: "10", low: "5" }]);
    await resumesWith(numbers(5, 10));
  },

  async defaultGroupReadsWhatRetentionHasLeft() {
    await create(1);
    await produce(numbers(0, 10));
    await admin.setOffsets({ groupId, topic, partitions: [{ partition: 0, offset: "2" }] });
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: "5" }] });
    const { read } = await join({ fromBeginning: false });
    await eventually(() => deepEqual(values(read), numbers(5, 10)));
  },

  async saslNeedsTheRightPassword() {
    await create(1);
    for (const mechanism of ["plain", "scram-sha-256", "scram-sha-512"]) {
      const list = async (password) => {
        const sasl = { mechanism, username: env.SASL_USER, password };
        const client = new Kafka({ brokers: [env.SASL_BOOTSTRAP], sasl }).admin();
        await client.connect();
        return client.listTopics();
      };
      await rejects(list("wrong"), { name: "KafkaJSSASLAuthenticationError" });
      ok((await list(env.SASL_PASSWORD)).includes(topic));
    }
  },

  async groupFollowsSplitAndMerge() {
    const malachi = (command, input) => execFileSync(env.BINARY, command.split(" "), { input });
    const key = (n) => `key-${n % 16}`;
    const byKey = (list) => list.toSorted((a, b) => key(a).localeCompare(key(b)));
    const hasReadTo = (read, end) => eventually(() => deepEqual(byKey(values(read)), byKey(numbers(0, end))));
    malachi(`topic create ${topic}`);
    const { read } = await join();
    const write = async (from, codec) => {
      const lines = numbers(from, from + 100).map((n) => `${key(n)}\t${n}\n`);
      malachi(`produce ${topic} --format kv --compression ${codec}`, lines.join(""));
      await hasReadTo(read, from + 100);
    };
    await write(0, "zstd");
    // A split redelivers what is not committed.
    await eventually(async () => deepEqual(await committed(), [100]));
    malachi(`range split ${topic} 0 --yes`);
    await write(100, "lz4");
    malachi(`range merge ${topic} 1 2`);
    await write(200, "none");
    equal((await committed()).length, 2);
    await hasReadTo((await join({ group: `${groupId}-replay` })).read, 300);
  },
};

const numbers = (from, end) => Array.from({ length: end - from }, (_, index) => from + index);
const values = (messages) => messages.map(({ value }) => Number(value));

/** Repeats `check` until it no longer throws. */
async function eventually(check) {
  const deadline = Date.now() + 60_000;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await setTimeout(100);
    }
  }
}

async function create(numPartitions, configEntries = []) {
  // KafkaJS's own wait fails if Kafka does not know the topic yet.
  ok(await admin.createTopics({ topics: [{ topic, numPartitions, configEntries }], waitForLeaders: false }));
  await eventually(() => admin.fetchTopicOffsets(topic));
}

async function connectProducer(options) {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner, ...options });
  await producer.connect();
  return producer;
}

async function produce(list, fields = () => ({})) {
  const messages = list.map((n) => ({ value: `${n}`, ...fields(n) }));
  await (await connectProducer()).send({ topic, messages, compression: CompressionTypes.GZIP });
}

/** Starts a member of the group. Its `read` and `partitions` stay up to date. */
async function join({ autoCommit = true, group = groupId, fromBeginning = true } = {}) {
  const consumer = kafka.consumer({ groupId: group, heartbeatInterval: 300, maxWaitTimeInMs: 200 });
  const member = { consumer, read: [], partitions: [] };
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
    member.partitions = payload.memberAssignment[topic] ?? [];
  });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning });
  await consumer.run({ autoCommit, eachMessage: async ({ message }) => member.read.push(message) });
  return member;
}

async function resumesWith(expected) {
  const { consumer, read } = await join();
  await eventually(() => deepEqual(values(read), expected));
  await consumer.disconnect();
}

async function committed() {
  const [{ partitions }] = await admin.fetchOffsets({ groupId, topics: [topic] });
  return partitions.map(({ offset }) => Number(offset));
}

await admin.connect();
await scenarios[process.argv[2]]();
process.exit(0);
