import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Cluster } from "./support/cluster";
import { test as base, button, capture, expect, expectAccessible } from "./support/test";

const fields = [
  { name: "id", type: "long" },
  { name: "city", type: ["null", "string"] },
];
const SCHEMAS: Record<string, object> = {
  "/subjects": [],
  "/schemas/ids/1": { schema: JSON.stringify({ type: "record", name: "Order", fields }) },
  "/schemas/ids/2": { schemaType: "PROTOBUF", schema: 'syntax = "proto3"; message M { string city = 1; }' },
  "/schemas/ids/3": { schema: '"string"' },
};

const framed = (id: number, data: string) => btoa(`\0\0\0\0${String.fromCharCode(id)}${data}`);
const AVRO = {
  key_base64: framed(3, "\x04k1"),
  value_base64: framed(1, `\xfe${"\xff".repeat(8)}\x01\x02\x08Oslo`),
};
const PROTOBUF = { value_base64: framed(2, "\0\x0a\x04Lima") };
const UNKNOWN = { value_base64: framed(7, "Oslo") };

/** The shared cluster has no registry, so these tests have one of their own. */
const test = base.extend({
  cluster: [
    async ({}, use) => {
      const registry = createServer(({ url = "" }, response) =>
        response
          .writeHead(url in SCHEMAS ? 200 : 404)
          .end(JSON.stringify(SCHEMAS[url] ?? { error_code: 40403 })),
      );
      await once(registry.listen(0, "127.0.0.1"), "listening");
      const { port } = registry.address() as AddressInfo;
      const cluster = new Cluster({ MALACHI_SCHEMA_REGISTRY_URL: `http://127.0.0.1:${port}` });
      try {
        await cluster.start();
        await use(cluster);
      } finally {
        await cluster.stop();
        registry.close();
      }
    },
    { scope: "worker", timeout: 240_000 },
  ],
});

test("records are decoded, searched by field, and shown raw on request", async ({ page, cluster }) => {
  const rows = page.getByRole("table", { name: "Records" }).locator("tbody tr");
  const drawer = page.getByRole("dialog", { name: "Record", exact: true });
  const value = drawer.getByRole("region", { name: "Value" });
  await cluster.api("POST", "/topics", { topic: "orders", partitions: 1 });
  await cluster.api("POST", "/topics/orders/records", { records: [AVRO, PROTOBUF, UNKNOWN] });
  await page.goto("/topics/orders/records?mode=oldest");
  await expect(rows).toContainText([
    '"k1"{"id":9223372036854775807,"city":"Oslo"}',
    '{"city":"Lima"}',
    "Oslo",
  ]);
  await capture(page, "schemas-list");
  await rows.last().click();
  await expect(value).toContainText("Not decoded: the registry has no schema 7");
  await button(drawer, "Close").click();

  await page.getByLabel("JSON field").fill("city");
  await page.getByLabel("Equals").fill("Oslo");
  await button(page.getByRole("search", { name: "Records" }), "Search").click();
  await expect(rows).toHaveCount(1);
  await expect(page.getByText("1 record could not be decoded")).toBeVisible();
  await page.getByRole("switch", { name: "Raw bytes" }).click();
  await expect(page.getByText("No record matches")).toBeVisible();
  await page.reload();
  await expect(page.getByRole("switch", { name: "Raw bytes" })).toBeChecked();

  await page.goto("/topics/orders/records?at=0:0");
  await expect(value).toContainText('"id": 9223372036854775807');
  await expect(value).toContainText("Avro, schema 1");
  await expectAccessible(page);
  await capture(page, "schemas-drawer");
  await drawer.getByRole("switch", { name: "Raw bytes" }).click();
  await expect(value).toContainText("\\x08Oslo");
  await button(drawer, "All records with this key").click();
  await expect(rows).toHaveCount(1);
});

test("the live tail decodes before it filters", async ({ page, cluster }) => {
  await cluster.api("POST", "/topics", { topic: "live", partitions: 1 });
  await page.goto("/topics/live/records?mode=live&field=city&equals=Lima");
  await expect(page.getByText("Following")).toBeVisible();
  await cluster.api("POST", "/topics/live/records", { records: [AVRO, PROTOBUF] });
  await expect(page.getByRole("table", { name: "Records" }).locator("tbody tr")).toHaveText([
    /"city":"Lima"/,
  ]);
});
