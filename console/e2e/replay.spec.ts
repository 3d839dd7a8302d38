import { once } from "node:events";
import { connect } from "node:net";
import type { Cluster } from "./support/cluster";
import { button, capture, confirm, expect, expectAccessible, test } from "./support/test";

const GROUP = "mailers";

/** kcat has no share consumer, so this creates the group with an AlterShareGroupOffsets of its own. */
async function createShareGroup(cluster: Cluster, topic: string) {
  const text = (name: string) => [name.length + 1, ...Buffer.from(name)];
  // The key, version, correlation id, client id and tags.
  const header = [0, 91, 0, 0, 0, 0, 0, 1, 0, 0, 0];
  // Partition 0 starts at offset 3.
  const partition = [...Array<number>(4 + 7).fill(0), 3, 0];
  const request = [...header, ...text(GROUP), 2, ...text(topic), 2, ...partition, 0, 0];
  await expect(async () => {
    // One of them is the coordinator.
    for (const node of [1, 2, 3]) {
      const [host, port] = cluster.kafkaAddress(node).split(":");
      const socket = connect(Number(port), host);
      socket.write(Buffer.from([0, 0, 0, request.length, ...request]));
      await once(socket, "data");
      socket.destroy();
    }
    expect((await cluster.api("GET", `/topics/${topic}/groups/${GROUP}`)).share).toBeDefined();
  }).toPass({ timeout: 60_000 });
}

function letter(topic: string, offset: number) {
  const marks = {
    topic,
    partition: "0",
    offset: `${offset}`,
    group: GROUP,
    "delivery.count": "5",
    message: "dead",
  };
  const headers = Object.entries(marks).map(([name, text]) => [btoa(`__dlq.errors.${name}`), btoa(text)]);
  return { key: `k${offset}`, value: "copy", timestamp: Date.now(), headers_base64: headers };
}

test("dead letters are previewed, and replayed once", async ({ page, cluster }) => {
  await cluster.api("POST", "/topics", { topic: "mail", partitions: 1 });
  await cluster.api("POST", "/topics", { topic: "mail.dlq", partitions: 1 });
  const records = [0, 1, 2].map((offset) => ({ key: `k${offset}`, value: "job" }));
  await cluster.api("POST", "/topics/mail/records", { records });
  const settings = { "errors.deadletterqueue.topic.name": "mail.dlq", "malachi.key.order": "true" };
  await cluster.api("PATCH", `/config?group=${GROUP}`, { settings });
  await createShareGroup(cluster, "mail");
  const add = (...records: unknown[]) => cluster.api("POST", "/topics/mail.dlq/records", { records });
  await add(letter("mail", 0), letter("mail", 99), letter("mail.old", 0), letter("mail", 1));
  const lag = async () => (await cluster.api("GET", `/topics/mail/groups/${GROUP}`)).lag;

  await page.goto(`/groups/detail?topic=mail&group=${GROUP}`);
  await button(page, "Replay dead letters").click();
  const dialog = page.getByRole("dialog");
  const rows = dialog.locator("tbody tr");
  await expect(rows).toHaveText([
    /^mail2Send$/,
    /^mail1BlockedThe topic no longer has the record/,
    /^mail.old1SkipThe group does not read the topic now/,
  ]);
  await expect(dialog).toContainText("The replay will pass 1 letter of other topics");
  await expect(dialog).toContainText("This group alone will get 2 records again");
  await dialog.getByText("Select letters").click();
  await expectAccessible(page);
  await capture(page, "replay");

  await dialog.getByLabel("Key", { exact: true }).fill("k1");
  await expect(rows).toHaveText([/^mail1Send$/]);
  await expect(button(dialog, "Replay")).toBeDisabled();
  await dialog.getByLabel("Send them out of order").check();
  await confirm(page, "Replay");
  await expect.poll(lag).toBe(1);

  await button(page, "Replay dead letters").click();
  await dialog.getByLabel("Skip 1 blocked letter for good").check();
  await add(letter("mail", 2));
  await dialog.getByLabel("Send them out of order").check();
  await confirm(page, "Replay");
  await expect(page.getByText("Sent 1 dead letter, and skipped 2")).toBeVisible();
  await expect.poll(lag).toBe(2);

  await button(page, "Replay dead letters").click();
  await expect(rows).toHaveText([/^mail1Send$/]);
  await dialog.getByLabel("Send them out of order").check();
  await confirm(page, "Replay");
  await expect.poll(lag).toBe(3);
  expect((await cluster.api("GET", "/topics/mail/records")).records).toHaveLength(3);

  await button(page, "Replay dead letters").click();
  await expect(dialog).toContainText("has no letters of this group");
  await expect(button(dialog, "Replay")).toBeDisabled();
  for (const topic of ["mail", "mail.dlq"]) await cluster.api("DELETE", `/topics/${topic}`);
});
