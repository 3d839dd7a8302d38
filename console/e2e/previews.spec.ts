import type { Cluster } from "./support/cluster";
import { button, capture, confirm, expect, expectAccessible, test } from "./support/test";

async function produce(cluster: Cluster, topic: string, partition: number, count: number) {
  const records = Array.from({ length: count }, (_, number) => ({ key: "k", value: `v${number}` }));
  await cluster.api("POST", `/topics/${topic}/records`, { partition, records });
}

test("resetting the minimum compaction lag asks first", async ({ page, cluster }) => {
  const topic = "previews.lag";
  const dialog = page.getByRole("dialog");
  const row = page.getByRole("row", { name: /^min.compaction.lag.ms / });
  const settings = { "min.compaction.lag.ms": "86400000" };
  await cluster.api("POST", "/topics", { topic, partitions: 1, compact: true, settings });
  await produce(cluster, topic, 0, 30);
  await page.goto(`/topics/${topic}/configs?search=compaction`);
  await button(row, "Reset").click();
  await button(dialog, "Reset").click();
  await expect(dialog).toContainText("compaction permanently deletes all but the last record of each key");
  await expect(dialog).toContainText(`${topic}: up to 30 records`);
  await expect(button(dialog, "Apply and delete records")).toBeDisabled();
  expect((await cluster.api("GET", `/topics/${topic}`)).settings).toMatchObject(settings);
  await expectAccessible(page);
  await capture(page, "compaction");
  await dialog.getByLabel("to confirm").fill("delete");
  await confirm(page, "Apply and delete records");
  await expect(row).not.toContainText("86400000");
  await cluster.api("DELETE", `/topics/${topic}`);
});

test("a maximum age on a compacted topic is not shown as in effect", async ({ page, cluster }) => {
  const topic = "previews.ignored";
  const dialog = page.getByRole("dialog");
  const warning = "retention.ms=3600000 has no effect, because cleanup.policy does not include delete";
  await cluster.api("POST", "/topics", { topic, partitions: 1, compact: true });
  await page.goto(`/topics/${topic}/policy`);
  await button(page, "Edit limits").click();
  await dialog.getByLabel("Maximum age").fill("1h");
  await button(dialog, "Save").click();
  await expect(dialog).toContainText(warning);
  await capture(page, "ignored-dialog");
  await confirm(page, "Apply anyway");
  await expect(page.getByText(warning)).toBeVisible();
  await expect(page.getByRole("row", { name: /^Maximum age/ })).toContainText("No limit");
  await capture(page, "ignored-policy");

  await page.goto(`/topics/${topic}/configs?search=retention.ms`);
  const row = page.getByRole("row", { name: /^retention.ms / });
  await expect(row.getByRole("cell").nth(1)).toHaveText(`–${warning}`);
  await expect(row).toContainText("No effect");
  await capture(page, "ignored-configs");
  await cluster.api("DELETE", `/topics/${topic}`);
});

test("a reset that leaves the lag as it is shows what it skips and repeats", async ({ page, cluster }) => {
  const topic = "previews.reset";
  const dialog = page.getByRole("dialog");
  await cluster.api("POST", "/topics", { topic, partitions: 2 });
  for (const [partition, group] of ["mine", "other"].entries()) {
    const path = `/topics/${topic}/groups/${group}`;
    await produce(cluster, topic, partition, 100);
    await cluster.api("POST", path, { to: "start" });
    await cluster.api("POST", `${path}/reset`, { to: "offset", partition, offset: "50" });
  }
  await page.goto(`/groups/detail?topic=${topic}&group=mine`);
  await button(page, "Reset position").click();
  await dialog.getByLabel("Move to").selectOption("group");
  await dialog.getByLabel("Other group").fill("other");
  await expect(dialog).toContainText("the group skips 50 records and repeats 50 records");
  await expect(dialog).toContainText("the lag goes from 150 to 150");
  await capture(page, "reset");
  await confirm(page, "Reset");
  await expect(page.getByText("Position reset: the group skips 50 records and repeats 50")).toBeVisible();
  await page.getByRole("button", { name: /^Delete/ }).click();
  await expect(dialog).toContainText("skips 150 unread records");
  await capture(page, "delete-group");
  await cluster.api("DELETE", `/topics/${topic}`);
});

test("a produced tombstone reaches every partition that holds its key", async ({ page, cluster }) => {
  const topic = "previews.tombstone";
  const dialog = page.getByRole("dialog");
  const holders = async () =>
    (await cluster.api("POST", `/topics/${topic}/records/delete-key`, { key: "k", dry_run: true })).deleted;
  await cluster.api("POST", "/topics", { topic, partitions: 4 });
  // No hash chooses both.
  for (const partition of [1, 3]) await produce(cluster, topic, partition, 1);
  expect(await holders()).toHaveLength(2);
  await page.goto(`/topics/${topic}/records`);
  await button(page, "Produce").click();
  await dialog.getByLabel("Key", { exact: true }).fill("k");
  await dialog.getByLabel("Tombstone").check();
  await expect(dialog).toContainText("not compacted, so a tombstone removes nothing");
  await capture(page, "tombstone");
  await confirm(page, "Produce");
  await expect(page.getByText(/also in partition [13]/)).toBeVisible();
  expect(await holders()).toEqual([]);
  await cluster.api("DELETE", `/topics/${topic}`);
});
