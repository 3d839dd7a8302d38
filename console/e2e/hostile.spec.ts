import { catchUp } from "./support/seed";
import { button, expect, test } from "./support/test";

const MARKUP = `"'><img src=x id=injected onerror=alert(1)>/../%2F?#`;

test("hostile names and records are shown as text", { tag: "@short" }, async ({ page, cluster }) => {
  async function expectInert(within: string) {
    await expect(page.locator(within)).toContainText(MARKUP);
    await expect(page.locator("#injected")).toHaveCount(0);
  }
  await expect(cluster.api("POST", "/topics", { topic: MARKUP })).rejects.toThrow(": 400");
  await cluster.api("POST", "/topics", { topic: "index.html" });
  await cluster.api("POST", "/topics/index.html/records", {
    records: [{ key: MARKUP, value: MARKUP, headers: { [MARKUP]: MARKUP } }],
  });
  await expect(catchUp(cluster, "index.html", MARKUP)).rejects.toThrow("invalid_group");
  const group = "//example.com/../a+b";
  await catchUp(cluster, "index.html", group);

  await page.goto("/topics/index.html/records");
  await expectInert("tbody");
  await page.locator("tbody").getByRole("button").first().click();
  await expectInert("[role=dialog]");

  await page.goto("/groups");
  await page.getByRole("link", { name: group }).click();
  await expect(page.locator("h1")).toContainText(group);
  await page.reload();
  await button(page, "Delete group").click();
  await expect(page.getByRole("dialog")).toContainText(group);

  await page.goto(`/topics/${encodeURIComponent("<img src=x id=injected>")}/`);
  await expect(page.locator("h1")).toHaveText("<img src=x id=injected>");
});
