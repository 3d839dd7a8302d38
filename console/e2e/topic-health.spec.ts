import type { Page } from "@playwright/test";
import type { Schema } from "@/api/client";
import { produce, VIEWER } from "./support/seed";
import { button, captureAll, expect, expectAccessible, logIn, test } from "./support/test";

const currentTab = (page: Page) =>
  page.getByRole("navigation", { name: "Sections" }).locator("[aria-current=page]");

/** What has a tone's colours, within the rows of a table. */
const badges = (page: Page, table: string) =>
  page.getByRole("table", { name: table }).locator("tbody [style*='--tone-']");

test("a topic opens on the tab that suits its kind and its visitor", async ({ page }) => {
  await page.goto("/topics");
  await page.getByRole("link", { name: "web.clicks" }).click();
  await expect(page.getByRole("table", { name: "Records" })).toBeVisible();
  await expect(page.getByRole("navigation", { name: "Sections" })).toContainText(/^RecordsPartitionsConfigs/);
  await expect(page.getByText("Replication factor 3.")).toBeVisible();
  await page.goBack();
  await expect(page).toHaveURL("/topics");

  await page.goto("/topics/web.clicks/configs?own=true");
  await expect(page.getByRole("row", { name: "max.message.bytes" })).toContainText("65536");
  await captureAll(page, "configs");
  await page.goto("/topics/orders/");
  await expect(currentTab(page)).toHaveText("Keyspace");
  await page.goto("/topics/web.clicks/?range=2");
  await expect(page.getByRole("option", { selected: true })).toHaveAccessibleName("Partition 2");

  await page.context().clearCookies();
  await page.goto("/topics/web.clicks/");
  await logIn(page, VIEWER);
  await expect(currentTab(page)).toHaveText("Partitions");
  await button(page, "More actions").click();
  await expect(page.getByRole("menuitem", { name: "Delete topic" })).toBeDisabled();
  await expect(page.getByRole("menu")).toContainText("Needs the operator role");
});

test("the first tab does not replace a tab that was chosen while the topic loaded", async ({ page }) => {
  const chosen = Promise.withResolvers<void>();
  await page.route("**/api/v1/topics/orders", (route) => chosen.promise.then(() => route.continue()));
  await page.goto("/topics/orders/");
  await expect(page.getByRole("link", { name: "Records", exact: true })).toBeVisible();
  // The moment after a click: the address has changed, and the router has not rendered it yet.
  await page.evaluate(() => history.pushState(null, "", "/topics/orders/records"));
  chosen.resolve();
  await expect(page.getByRole("link", { name: "Keyspace" })).toBeVisible();
  expect(await page.evaluate(() => location.pathname)).toBe("/topics/orders/records");
});

test("a topic is sealed from its menu", async ({ page, cluster }) => {
  await cluster.api("POST", "/topics", { topic: "closing", partitions: 2 });
  await page.goto("/topics/closing/");
  await expect(button(page, "Add partitions")).toBeVisible();
  await expect(page.getByText(/(Seal|Delete) topic/)).toHaveCount(0);
  await button(page, "More actions").click();
  await expectAccessible(page);
  await captureAll(page, "menu");
  await page.getByRole("menuitem", { name: "Seal topic" }).click();
  await page.getByRole("dialog").getByRole("textbox").fill("closing");
  await button(page, "Seal").click();
  await expect(page.getByText("Sealed", { exact: true })).toBeVisible();
  await expect(button(page, "More actions")).toBeFocused();
  await cluster.api("DELETE", "/topics/closing");
});

test("without a Kafka port, a new topic is elastic", async ({ page, cluster }) => {
  const status = await cluster.api<Schema<"Cluster">>("GET", "/cluster");
  const json = { ...status, nodes: status.nodes.map((node) => ({ ...node, kafka: null })) };
  await page.route("**/api/v1/cluster", (route) => route.fulfill({ json }));
  await page.goto("/topics");
  await button(page, "Create topic").click();
  await expect(page.getByRole("radio", { name: /^Elastic/ })).toBeChecked();
});

test("the charts add up the traffic of all nodes", async ({ page, cluster }) => {
  await cluster.api("POST", "/topics", { topic: "charted", partitions: 6 });
  await cluster.api("POST", "/topics", { topic: "charted.idle", partitions: 1 });
  await produce(cluster, "charted", 500);
  await cluster.api("GET", "/topics/charted/records?from=earliest");
  const partitions = await cluster.api<Schema<"Page_Partition">>("GET", "/topics/charted/partitions");
  expect(new Set(partitions.items.map(({ leader }) => leader)).size).toBeGreaterThan(1);
  await expect(async () => {
    const list = await cluster.api("GET", "/topics?prefix=charted&traffic_minutes=30");
    const traffic: Schema<"TrafficHistory"> = list.items[0].traffic;
    const total = (rates: number[]) =>
      (rates.reduce((sum, rate) => sum + rate, 0) * traffic.interval_ms) / 1000;
    expect(total(traffic.records_in_per_s)).toBeCloseTo(500);
    expect(total(traffic.bytes_out_per_s)).toBeGreaterThan(0);
  }).toPass();

  await page.goto("/topics?search=charted");
  const charts = page.getByRole("table", { name: "Topics" }).getByRole("img");
  await expect(charts.first()).toHaveAccessibleName(/^Bytes in, at most [1-9]/);
  await expect(charts.last()).toHaveAccessibleName("Bytes in, at most 0 B/s");
  await charts.first().click();
  await expect(page.getByRole("img", { name: "Bytes of charted over time" }).locator("canvas")).toBeVisible();
  await expectAccessible(page);
  await captureAll(page, "traffic");
  for (const topic of ["charted", "charted.idle"]) await cluster.api("DELETE", `/topics/${topic}`);
});

test("a node that is down shows in the list, also where only sealed segments lack it", async ({
  page,
  cluster,
}) => {
  const row = (topic: string) => page.getByRole("row", { name: topic });
  await cluster.api("POST", "/topics", { topic: "down.single", partitions: 3, replicas: 1 });
  await cluster.api("POST", "/topics", { topic: "down.sealed", partitions: 2 });
  for (const topic of ["down.single", "down.sealed"]) await produce(cluster, topic, 200);
  await cluster.api("POST", "/topics/down.sealed/seal");

  for (const [path, table] of [
    ["/topics/down.sealed/partitions", "Partitions"],
    ["/topics/down.sealed/segments", "Segments"],
    ["/topics?search=down.", "Topics"],
  ] as const) {
    await page.goto(path);
    await expect(page.getByRole("table", { name: table })).toBeVisible();
    await expect(badges(page, table)).toHaveCount(0);
  }
  await expect(row("down.single").getByRole("cell").filter({ hasText: /^\d$/ })).toHaveText(["3", "1", "0"]);
  await page.goto("/topics");
  await expect(row("down.sealed")).toContainText("Healthy");
  await captureAll(page, "healthy");

  await cluster.kill(3);
  await expect(row("down.sealed")).toContainText("2 under-replicated");
  await expect(row("down.single")).toContainText("1 offline");
  // Other tests' topics can push the row down. Its name is in the first column, so nothing scrolls sideways.
  await row("web.clicks").getByRole("link", { name: "web.clicks" }).scrollIntoViewIfNeeded();
  await expect(row("web.clicks").getByRole("img")).toBeInViewport({ ratio: 1 });
  await button(page, "Health").click();
  await expect(page.locator("tbody tr").first()).toContainText("down.single");
  await expectAccessible(page);
  await captureAll(page, "node-down");

  await page.goto("/topics/down.sealed/partitions");
  await expect(page.getByText("2 partitions under-replicated")).toBeVisible();
  await expect(badges(page, "Partitions")).toHaveText([/n3.*Out of sync/, /n3.*Out of sync/]);
  await captureAll(page, "partitions");
  await page.getByRole("link", { name: "See which replicas" }).click();
  await expect(badges(page, "Segments").first()).toHaveText(/n3.*Unreachable/);
  await captureAll(page, "segments");

  // A node without a majority cannot tell whether the others are down, or it is cut off.
  await page.goto("/topics?search=down.");
  await expect(row("down.sealed")).toContainText("under-replicated");
  await cluster.kill(2);
  await expect(row("down.sealed")).toContainText("Unknown");

  await cluster.heal();
  await expect(row("down.sealed")).toContainText("Healthy");
  await expect(row("down.single")).toContainText("Healthy");
  for (const topic of ["down.single", "down.sealed"]) await cluster.api("DELETE", `/topics/${topic}`);
});
