import { once } from "node:events";
import { connect } from "node:net";
import type { Cluster } from "./support/cluster";
import { button, confirm, expect, expectAccessible, test } from "./support/test";

/** Sends a Kafka ApiVersions under each of 1,000 client ids. One socket carries them, to stay within any file limit. */
async function visitAsCrowd(cluster: Cluster) {
  const requests = Array.from({ length: 1000 }, (_, number) => {
    const id = Buffer.from(`till-${number}`);
    const header = Buffer.alloc(14);
    header.writeInt32BE(10 + id.length);
    header.writeInt16BE(18, 4);
    header.writeInt16BE(id.length, 12);
    return Buffer.concat([header, id]);
  });
  const socket = connect(Number(cluster.kafkaAddress().split(":")[1]), "127.0.0.1");
  await once(socket.resume().end(Buffer.concat(requests)), "close");
}

test("a flooding client among 1,000 is throttled in four clicks from the overview", async ({
  page,
  cluster,
}) => {
  const topic = "flooded";
  await cluster.api("POST", "/topics", { topic, partitions: 1 });
  const flooder = cluster.kcat("-P", "-t", topic, "-Xclient.id=backfill");
  const input = flooder.stdin!.on("error", () => {});
  const flood = setInterval(
    () => input.writableNeedDrain || input.write(`${"x".repeat(999)}\n`.repeat(50)),
    100,
  );
  try {
    await page.goto("/");
    const first = page.getByRole("table", { name: "Busiest clients" }).getByRole("row").nth(1);
    await expect(async () => {
      await visitAsCrowd(cluster);
      expect((await cluster.api("GET", "/clients?search=till-&limit=1000")).items).toHaveLength(1000);
    }).toPass();
    await expect(first).toContainText(/backfill.*127.0.0.1.*librdkafka.*flooded/);

    await button(first, "Set quota").click();
    await page.getByRole("radio", { name: "Only this client id" }).click();
    await page.getByLabel("Produced bytes").click();
    await page.keyboard.type("10KiB");
    await confirm(page, "Save quota");

    await page.goto("/clients?search=backfill");
    const row = page.getByRole("row", { name: "backfill" }).first();
    await expect(row).toContainText(/Throttled.*quota 10 KiB\/s/);
    await expect(button(row, "Set quota")).toBeInViewport({ ratio: 1 });
    await expectAccessible(page);
  } finally {
    clearInterval(flood);
    flooder.kill("SIGKILL");
    await cluster.api("DELETE", `/topics/${topic}`);
  }
});

test("a quota is added, changed and removed", async ({ page, cluster }) => {
  const dialog = page.getByRole("dialog");
  const row = page.getByRole("row", { name: "user “etl”, each client id" });
  await page.goto("/clients/quotas");
  await button(page, "Add quota").click();
  await dialog.getByLabel("Applies to").selectOption("user client-id");
  await dialog.getByLabel("User", { exact: true }).fill("etl");
  await dialog.getByLabel("Request time").fill("25");
  await dialog.getByLabel("Consumed bytes").fill("plenty");
  await expect(button(dialog, "Save quota")).toBeDisabled();
  await dialog.getByLabel("Consumed bytes").fill("2MiB");
  await confirm(page, "Save quota");
  await expect(row).toContainText("2 MiB/s25%");

  await button(row, "Edit").click();
  await dialog.getByLabel("Request time").clear();
  await confirm(page, "Save quota");
  expect((await cluster.api("GET", "/quotas")).quotas).toContainEqual({
    entity: { user: "etl", "client-id": null },
    rates: { consumer_byte_rate: 2 * 1024 * 1024 },
  });

  await button(row, "Remove").click();
  await confirm(page, "Remove quota");
  await expect(row).toBeHidden();
});
