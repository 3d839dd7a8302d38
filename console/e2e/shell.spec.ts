import { ADMIN } from "./support/cluster";
import { button, expect, expectLoaded, logIn, test } from "./support/test";

test("the keyboard reaches sections, filters and topics", async ({ page }) => {
  await page.goto("/");
  await expectLoaded(page);
  await page.keyboard.type("gt");
  await expect(page.locator("h1")).toHaveText("Topics");
  await expect(page.getByRole("link", { name: "payments" })).toBeVisible();
  await page.keyboard.type("/go");
  await expect(page).toHaveURL("/topics?search=go");
  await page.keyboard.press("Control+k");
  await expect(page.getByRole("textbox", { name: "Go to" })).toBeFocused();
  await page.keyboard.type("inv");
  await expect(button(page, "inventory.updates")).toBeVisible();
  await page.keyboard.press("Enter");
  await expect(page.locator("h1")).toHaveText("inventory.updates");
});

test("the chosen theme is remembered, and assets are immutable", async ({ page }) => {
  await page.goto("/");
  await button(page, "Switch theme").click();
  await page.reload();
  await expect(page.locator("html")).toHaveAttribute("data-mantine-color-scheme", "dark");
  const script = await page.request.get((await page.locator("script[src]").getAttribute("src"))!);
  expect(script.headers()["cache-control"]).toContain("immutable");
});

test("an ended session returns to the same view after logging in", async ({ page }) => {
  await page.goto("/cluster/settings?search=cluster_secret");
  await expectLoaded(page);
  await page.request.post("/api/v1/logout");
  await expect(page.getByText("Your session has ended")).toBeVisible();
  await logIn(page, { username: "producer", password: "producer123" });
  await expect(page.getByRole("alert")).toContainText("no role");
  await logIn(page, ADMIN);
  await expect(page.getByRole("row", { name: /^MALACHI_CLUSTER_SECRET / })).toContainText("***");
});

test("a failing panel leaves the rest of the page working", async ({ page }) => {
  const ring = "**/api/v1/cluster/ring*";
  await page.route(ring, (route) => route.fulfill({ status: 502, body: "Bad gateway" }));
  await page.goto("/cluster/vnodes");
  await expect(page.getByRole("alert")).toContainText("HTTP status 502");
  await page.route(ring, (route) => route.fulfill({ json: { items: [{}] } }));
  await expect(page.getByRole("alert")).toContainText("This panel could not be shown");
  await expect(page.getByRole("region", { name: "Cluster Raft group" })).toContainText("n2@127.0.0.1");
  await page.unroute(ring);
  await expect(page.getByRole("table", { name: "Vnodes" })).toBeVisible();
});

test("the console says when its own node is gone, and recovers", async ({ page, cluster }) => {
  await page.goto("/topics");
  await expectLoaded(page);
  await cluster.kill(1);
  await expect(page.getByText("Cannot reach the broker")).toBeVisible();
  await expect(page.getByText("Not updated since")).toBeVisible();
  await expect(page.getByRole("link", { name: "payments" })).toBeVisible();
  await cluster.heal();
  await logIn(page, ADMIN);
  await expect(page.getByRole("link", { name: "payments" })).toBeVisible();
});

test("a page that is opened by its address starts at the top", async ({ page }) => {
  await page.setViewportSize({ width: 1360, height: 400 });
  await page.goto("/");
  await page.getByRole("link", { name: "All clients" }).scrollIntoViewIfNeeded();
  await page.goto("/access/check");
  await expect(page.getByLabel("Client address")).toBeVisible();
  await expect(page.locator("h1")).toBeInViewport();
});
