// Captures every view in both themes, with live producers and consumers, into screenshots/.

import type { Page } from "@playwright/test";
import { setTimeout as sleep } from "node:timers/promises";
import { lockOut, produce } from "./support/seed";
import { expect, setTheme, test } from "./support/test";
import { open, VIEWS } from "./support/views";

/** How long the pages that draw rates stay open first. */
const SAMPLING_MS: Record<string, number> = { "topic-keyspace": 7_000, overview: 10_000 };

let producing = true;
let producer: Promise<void>;

test.beforeAll(async ({ cluster }) => {
  await lockOut(cluster, "oscar");
  for (const member of ["warehouse-1", "warehouse-2"])
    cluster.client("subscribe", "orders", "--group", "fulfilment", "--member", member);
  producer = (async () => {
    while (producing) {
      const count = Math.round(90 + 30 * Math.sin(Date.now() / 9_000) + 20 * Math.random());
      await Promise.all([produce(cluster, "orders", count), produce(cluster, "web.clicks", 40), sleep(250)]);
    }
  })();
});

test.afterAll(async () => {
  producing = false;
  await producer;
});

async function capture(page: Page, name: string) {
  for (const theme of ["light", "dark"] as const) {
    await setTheme(page, theme);
    await page.screenshot({ path: `screenshots/${name}-${theme}.png`, animations: "disabled" });
  }
}

for (const [name, view] of Object.entries(VIEWS)) {
  test(name, async ({ page }) => {
    await open(page, view);
    await sleep(SAMPLING_MS[name] ?? 200);
    await capture(page, name);
  });
}

test("phone", async ({ page }) => {
  await page.setViewportSize({ width: 390, height: 860 });
  await open(page, { path: "/" });
  await capture(page, "phone");
});

test("node-down", async ({ page, cluster }) => {
  await cluster.kill(3);
  await page.goto("/");
  await expect(page.getByText(/\d under-replicated/)).toBeVisible();
  await capture(page, "node-down");
});
