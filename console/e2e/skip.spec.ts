import { button, confirm, expect, expectAccessible, test } from "./support/test";

test("the record that blocks a group is opened and skipped", async ({ page, cluster }) => {
  await cluster.api("POST", "/topics", { topic: "blocked", ranges: 16 });
  await cluster.api("POST", "/topics/blocked/groups/workers", { to: "start" });
  const values = [
    '{"order":350,"amount":"<b>none</b>"}',
    ...Array.from({ length: 40 }, (_, n) => `order ${n}`),
  ];
  const { ids } = await cluster.api("POST", "/topics/blocked/records", {
    records: [
      ...values.map((value) => ({ key: "customer-7", value })),
      ...Array.from({ length: 100 }, (_, n) => ({ key: `customer-${100 + n}`, value: "paid" })),
    ],
  });
  const rows = page.getByRole("table", { name: "Next uncommitted records" }).locator("tbody tr");
  await page.goto("/groups/detail?topic=blocked&group=workers");
  await expect(rows).toHaveCount(10);
  await expect(rows.first()).toContainText('{"order":350,"amount":"<b>');
  await expectAccessible(page);

  await rows.first().getByRole("link", { name: ids[0] }).click();
  await expect(page.getByRole("dialog").getByRole("region", { name: "Value" })).toContainText("<b>none</b>");
  await page.goBack();

  await button(page, `Skip record ${ids[0]}`).click();
  await expect(page.getByRole("dialog")).toContainText("customer-7");
  await confirm(page, "Skip");
  await expect(rows.first()).toContainText(ids[1]);
  expect((await cluster.api("GET", "/topics/blocked/groups/workers")).lag).toBe(140);
});

test("a produced record has a link, from which reading starts", async ({ page, cluster, context }) => {
  await context.grantPermissions(["clipboard-read", "clipboard-write"]);
  await cluster.api("POST", "/topics", { topic: "linked" });
  await cluster.api("POST", "/topics/linked/records", { records: [{ value: "earlier" }] });
  await page.goto("/topics/linked/records");
  await button(page, "Produce").click();
  await page.getByRole("dialog").getByLabel("Value").fill("mine");
  await confirm(page, "Produce");
  await page.getByRole("link", { name: /^Open / }).click();
  await expect(page.getByRole("region", { name: "Value" })).toContainText("mine");
  await button(page, "Copy link").click();
  expect(await page.evaluate("navigator.clipboard.readText()")).toBe(page.url());

  await button(page, "Read from here").click();
  await expect(page.getByRole("table", { name: "Records" }).locator("tbody tr")).toHaveText([/mine/]);
  await page.goto("/topics/linked/records?record=mistyped");
  await expect(page.getByRole("dialog")).toContainText("The record id is mistyped");
});
