import type { Schema } from "@/api/client";
import { catchUp, produce } from "./support/seed";
import { button, capture, confirm, expect, expectAccessible, test } from "./support/test";

test("a group of three topics is one row and one page, in a list sorted by group", async ({
  page,
  cluster,
}) => {
  const topics = ["trio.a", "trio.b", "trio.c"];
  for (const topic of topics) {
    await cluster.api("POST", "/topics", { topic });
    await catchUp(cluster, topic, "mixer");
  }
  await catchUp(cluster, "trio.a", "zipper");
  await catchUp(cluster, "trio.c", "archiver");
  await produce(cluster, "trio.b", 7);

  await page.goto("/groups?search=trio.");
  const names = page.getByRole("table", { name: "Consumer groups" }).locator("tbody td:first-child");
  await expect(page.getByRole("columnheader", { name: "Group" })).toHaveAttribute("aria-sort", "ascending");
  await expect(names).toHaveText(["archiver", "mixer", "zipper"]);
  await button(page, "Group").click();
  await expect(names).toHaveText(["zipper", "mixer", "archiver"]);
  await expect(page.getByRole("row", { name: "mixer" })).toContainText("trio.b, trio.a, trio.cIdle");

  await page.getByRole("link", { name: "mixer" }).click();
  await expect(page.getByText("3 topics · total lag 7")).toBeVisible();
  await expect(page.getByRole("heading", { name: "On topic trio.b" })).toBeVisible();
  await expectAccessible(page);
  await capture(page, "three-topics");
  await page
    .getByRole("table", { name: "Topics of the group" })
    .getByRole("link", { name: "trio.c" })
    .click();
  await expect(page.getByRole("region", { name: "Diagnosis" })).toContainText("Caught up");
  await Promise.all(topics.map((topic) => cluster.api("DELETE", `/topics/${topic}`)));
});

test("the overview leads from a blocked group to the transaction, which is aborted", async ({
  page,
  cluster,
}) => {
  const topic = "held.up";
  await cluster.api("POST", "/topics", { topic, partitions: 1 });
  await catchUp(cluster, topic, "dispatch");
  const producer = cluster.kcat(
    "-P",
    "-t",
    topic,
    "-Xtransactional.id=till-9",
    "-Xtransaction.timeout.ms=600000",
  );
  // kcat commits at the end of its input, and reads that in blocks. The second line never ends.
  producer.stdin!.write(`uncommitted\n${"x".repeat(8192)}`);
  await expect
    .poll(async () => (await cluster.api("GET", `/topics/${topic}/withheld`)).items)
    .toHaveLength(1);
  producer.kill("SIGKILL");
  await produce(cluster, topic, 4);

  await page.goto(`/topics/${topic}/records`);
  await expect(page.getByText("Open transactions withhold up to 5 records")).toBeVisible();
  await expect(page.getByText("partition 0 from offset 0")).toBeVisible();
  await capture(page, "withheld");

  await page.goto("/");
  await expect(page.getByRole("row", { name: "dispatch" })).toContainText(/Blocked.*≈ 5/);
  await page.getByRole("link", { name: "dispatch" }).click();
  await expect(page.getByRole("region", { name: "Diagnosis" })).toContainText("Blocked for");
  await capture(page, "blocked");
  await page.getByRole("link", { name: "Show the transactions" }).click();
  await page.getByRole("row", { name: "till-9" }).getByRole("button", { name: "Abort" }).click();
  await expectAccessible(page);
  await capture(page, "abort");
  await confirm(page, "Abort transaction");
  await expect(page.getByText("No open transactions")).toBeVisible();

  await page.goto(`/topics/${topic}/records`);
  await expect(page.getByRole("row", { name: "customer-" })).toHaveCount(4);
  await expect(page.getByText("uncommitted")).toHaveCount(0);
  await cluster.api("DELETE", `/topics/${topic}`);
});

test("a share group shows its locks and why its dead letters fail", async ({ page, cluster }) => {
  const topic = "queued.jobs";
  await cluster.api("POST", "/topics", { topic, partitions: 1 });
  await catchUp(cluster, topic, "workers");
  // kcat has no share consumer, so an ordinary group's answer gets the figures of one.
  const share: Schema<"ShareGroup"> = {
    locked_records: 100,
    redeliveries: 7,
    backing_off_records: 2,
    dead_records: 3,
    dead_records_waiting: 3,
    dead_records_total: 9,
    discards_dead_records: false,
    dead_letter_topic: "dlq.jobs",
    at_lock_limit: true,
    oldest_lock: { member: "worker-1", partition: 0, offset: "42", held_ms: 5000 },
    dead_letter_failure: "topic dlq.jobs does not exist",
  };
  const json = { ...(await cluster.api("GET", `/topics/${topic}/groups/workers`)), share };
  await page.route(`**/api/v1/topics/${topic}/groups/workers`, (route) => route.fulfill({ json }));

  await page.goto(`/topics/${topic}/groups`);
  await page.getByRole("link", { name: "workers" }).click();
  await expect(page.getByText("Share group", { exact: true })).toBeVisible();
  await expect(page.getByText("at the limit on locks")).toBeVisible();
  await expect(page.getByText("worker-1, partition 0, offset 42")).toBeVisible();
  await expect(page.getByText("2 backing off")).toBeVisible();
  await expect(page.getByText("3 dead records cannot be written")).toBeVisible();
  await expect(page.getByText("dlq.jobs does not exist")).toBeVisible();
  await expect(page.getByText("Dead records in total").locator("..")).toContainText(
    /total9\s*3 without a dead letter yet · dead-letter topic dlq.jobs/,
  );
  await expect(button(page, "Reset position")).toBeDisabled();
  await expectAccessible(page);
  await cluster.api("DELETE", `/topics/${topic}`);
});

test("an ordered group is marked in the list, and shows the records that block its keys", async ({
  page,
  cluster,
}) => {
  const topic = "ordered.jobs";
  await cluster.api("POST", "/topics", { topic, partitions: 1 });
  await catchUp(cluster, topic, "bookers");
  await catchUp(cluster, topic, "auditors");
  const share: Schema<"ShareGroup"> = {
    locked_records: 1,
    redeliveries: 1,
    backing_off_records: 1,
    dead_records: 0,
    dead_records_waiting: 0,
    dead_records_total: 6,
    discards_dead_records: true,
    dead_letter_topic: null,
    at_lock_limit: false,
    dead_letter_failure: null,
    delay: { delayed_records: 12, next_due_ms: 60_000, holds_back_records: true },
    key_order: {
      records_waiting_for_key: 104,
      ready_records: 2,
      lookahead_full: true,
      unreadable_record: { partition: 0, offset: "900" },
      blocked_keys: [
        {
          waiting_records: 100,
          partition: 0,
          offset: "7",
          deliveries: 3,
          state: "backing_off",
          member: null,
          held_ms: null,
          stuck: true,
        },
        {
          waiting_records: 4,
          partition: 0,
          offset: "8",
          deliveries: 1,
          state: "held",
          member: "worker-2",
          held_ms: 2000,
          stuck: false,
        },
      ],
    },
  };
  const json = { ...(await cluster.api("GET", `/topics/${topic}/groups/bookers`)), share };
  await page.route(`**/api/v1/topics/${topic}/groups/bookers`, (route) => route.fulfill({ json }));
  // This record stands for one that has failed.
  await produce(cluster, topic, 1);
  const list = await cluster.api<Schema<"SortedPage_GroupSummary">>("GET", `/topics/${topic}/groups`);
  expect(list.items.map(({ type }) => type)).toEqual(["consumer", "consumer"]);
  list.items[1]!.type = "ordered_share";
  await page.route(`**/api/v1/topics/${topic}/groups?*`, (route) => route.fulfill({ json: list }));

  await page.goto(`/topics/${topic}/groups`);
  const names = page.getByRole("table", { name: "Consumer groups" }).locator("tbody td:first-child");
  await expect(names).toHaveText(["auditors", "bookers Ordered share"]);
  await expectAccessible(page);
  await page.getByRole("link", { name: "bookers" }).click();
  await expect(page.getByText("Ordered share group")).toBeVisible();
  await expect(page.getByText("Dead records in total").locator("..")).toContainText(/total6.*holds its key/);
  await expect(page.getByText("Waiting for their time").locator("..")).toContainText(
    /12.*not counted as lag/,
  );
  await expect(page.getByText("Too many records wait for their time")).toBeVisible();
  await expect(page.getByText("Waiting for their key").locator("..")).toContainText(
    /104.*look-ahead is full/,
  );
  await expect(page.getByText("Partition 0 is stopped")).toBeVisible();
  const keys = page.getByRole("table", { name: "Keys with the most waiting records" });
  await expect(keys.locator("tbody tr")).toHaveText([
    /offset 7Backing off, stuck.*3100$/,
    /offset 8Heldworker-2.*14$/,
  ]);
  const failed = page.getByRole("table", { name: "Records that have failed" });
  await expect(failed.getByRole("button", { name: "Skip record" })).toBeEnabled();
  await expectAccessible(page);
  await capture(page, "ordered");
  await cluster.api("DELETE", `/topics/${topic}`);
});
