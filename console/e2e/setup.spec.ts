import { button, expect, test } from "./support/test";

test("a new node gets the Kafka port of the others", async ({ page }) => {
  await page.goto("/cluster");
  await button(page, "Add a node").click();
  await expect(page.getByRole("dialog")).toContainText(/MALACHI_SEED_NODES=n\d@[^]*MALACHI_KAFKA_PORT=\d+/);
});

test("a deletion offers no undo if a node is full", async ({ page }) => {
  const json = { items: [], next: null, period_ms: 86_400_000, full_nodes: ["n2"] };
  await page.route(/\/api\/v1\/trash/, (route) => route.fulfill({ json }));
  await page.goto("/topics/payments/");
  await button(page, "Delete topic").click();
  await expect(page.getByRole("dialog")).toContainText("space is short on n2");
  await expect(page.getByRole("dialog")).not.toContainText("undelete");
});
