import { button, confirm, expect, test } from "./support/test";

test("a node is drained after a dry run, and cannot be removed before that", async ({ page, cluster }) => {
  const row = page.getByRole("row", { name: "n2@127.0.0.1" });
  await page.goto("/cluster");
  await expect(row).toContainText("free of");

  await button(row, "Remove").click();
  await expect(page.getByText("Drain the node first")).toBeVisible();
  await page.getByRole("textbox").fill("n2@127.0.0.1");
  await expect(button(page, "Remove node")).toBeDisabled();
  await page.keyboard.press("Escape");
  await expect(button(row, "Remove")).toBeFocused();

  await button(row, "Drain").click();
  await expect(page.getByText("Segment replicas held")).toBeVisible();
  expect((await cluster.api("GET", "/cluster/nodes/n2")).node.state).toBe("active");
  await confirm(page, "Drain node");
  await expect(row).toContainText("Draining");
  await button(row, "Undrain").click();
  await confirm(page, "Undrain node");
  await expect(row).not.toContainText("Draining");
});

test("the upgrade page shows the floor and checks a node", async ({ page }) => {
  await page.goto("/cluster/upgrade");
  await expect(page.getByText("No earlier release can run")).toBeVisible();
  await button(page.getByRole("row", { name: "n2@127.0.0.1" }), "Can it stop?").click();
  await expect(page.getByText(/It can(not)? be stopped now/)).toBeVisible();
});

test("the metadata is resharded after a dry run", async ({ page, cluster }) => {
  await page.goto("/cluster/vnodes");
  await button(page, "Reshard").click();
  await page.getByLabel("Number of vnodes").fill("4");
  await expect(page.getByRole("region", { name: "Dry run" }).getByRole("listitem")).toHaveCount(2);
  expect((await cluster.api("GET", "/cluster")).vnodes).toBe(2);
  await confirm(page, "Reshard");
  await expect(page.locator("tbody tr")).toHaveCount(4);
});

test("the overview still explains a cluster that has lost its quorum", async ({ page, cluster }) => {
  await cluster.kill(2);
  await cluster.kill(3);
  await page.goto("/");
  await expect(page.getByText("n2@127.0.0.1 and n3@127.0.0.1 are down")).toBeVisible();
  await expect(page.getByText(/Raft groups? without a leader/)).toBeVisible();
  await expect(page.getByRole("heading", { name: /cluster is unavailable/ })).toBeVisible();
});
