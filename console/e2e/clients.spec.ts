import { once } from "node:events";
import { connect, type Socket } from "node:net";
import type { Cluster } from "./support/cluster";
import { button, capture, confirm, expect, expectAccessible, test } from "./support/test";

/** Connects a Kafka client, and waits for the answer to its Metadata request. */
async function connectAs(cluster: Cluster, clientId: string): Promise<Socket> {
  const id = Buffer.from(clientId);
  const noTopics = Buffer.alloc(4);
  const header = Buffer.alloc(14);
  header.writeInt32BE(10 + id.length + noTopics.length);
  header.writeInt16BE(3, 4);
  header.writeInt16BE(1, 6);
  header.writeInt16BE(id.length, 12);
  const socket = connect(Number(cluster.kafkaAddress().split(":")[1]), "127.0.0.1");
  socket.write(Buffer.concat([header, id, noTopics]));
  await once(socket, "data");
  return socket;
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
  const crowd: Socket[] = [];
  try {
    while (crowd.length < 1000) crowd.push(await connectAs(cluster, `till-${crowd.length}`));
    await page.goto("/");
    const first = page.getByRole("table", { name: "Busiest clients" }).getByRole("row").nth(1);
    await expect
      .poll(async () => (await cluster.api("GET", "/clients?search=till-&by_user=true")).items)
      .toMatchObject([{ connections: 1000 }]);
    await expect(first).toContainText(/backfill.*127.0.0.1.*librdkafka.*flooded/);
    await capture(page, "flood");

    await button(first, "Set quota").click();
    await page.getByRole("radio", { name: "Only this client id" }).click();
    await page.getByLabel("Produced bytes").click();
    await page.keyboard.type("10KiB");
    await capture(page, "set-quota");
    await confirm(page, "Save quota");

    await page.goto("/clients?search=throttled");
    const row = page.getByRole("row", { name: "backfill" }).first();
    await expect(row).toContainText(/Throttled.*quota 10 KiB\/s/);
    await expect(button(row, "Set quota")).toBeInViewport({ ratio: 1 });
    await capture(page, "throttled");

    await row.getByRole("link", { name: topic }).click();
    await page.getByRole("main").getByRole("link", { name: "Clients" }).click();
    await expect(page.getByRole("table", { name: "Producers and consumers" }).locator("tbody tr")).toHaveText(
      [/backfill/],
    );
    await expectAccessible(page);
  } finally {
    for (const socket of crowd) socket.destroy();
    clearInterval(flood);
    flooder.kill("SIGKILL");
    await cluster.api("DELETE", `/topics/${topic}`);
  }
});

test("a hostile client id is shown as text, and its quota fits the screen", async ({ page, cluster }) => {
  const id = `<img src=x onerror=alert(1)>\u202e${"W".repeat(900)}`;
  const socket = await connectAs(cluster, id);
  const row = page.getByRole("row", { name: "<img src=x" });
  await page.goto("/clients?search=onerror");
  await expect(button(row, "Set quota")).toBeInViewport({ ratio: 1 });
  await button(row, "Set quota").click();
  await page.getByRole("radio", { name: "Only this client id" }).click();
  await page.getByLabel("Produced bytes").fill("1KiB");
  await expect(button(page, "Save quota")).toBeInViewport({ ratio: 1 });
  await confirm(page, "Save quota");
  await expect(row).toContainText("quota 1 KiB/s");
  socket.destroy();

  await page.getByRole("link", { name: "Quotas" }).click();
  await expect(button(row, "Remove")).toBeInViewport({ ratio: 1 });
  await capture(page, "hostile-quota");
  await button(row, "Remove").click();
  await confirm(page, "Remove quota");
  await expect(row).toBeHidden();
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
