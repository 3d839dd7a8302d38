import { button, confirm, expect, test } from "./support/test";

test("a live setting of the cluster takes a unit, and asks before it deletes something", async ({ page }) => {
  const dialog = page.getByRole("dialog");
  const row = page.getByRole("row", { name: "trash.retention.ms" });
  await page.goto("/cluster/live-settings?search=trash");
  await button(row, "Edit").click();
  await dialog.getByRole("textbox").fill("2h");
  await button(dialog, "Save").click();
  await expect(dialog).toContainText("older topics in the trash are permanently deleted");
  await dialog.getByLabel("to confirm").fill("apply");
  await confirm(page, "Apply anyway");
  await expect(row).toContainText("7200000 (2 h)");

  await button(row, "Reset").click();
  await confirm(page, "Reset");
  await expect(row).not.toContainText("7200000");
});

for (const [scope, name, setting, value] of [
  ["node", "n1@127.0.0.1", "log.level", "WARN"],
  ["topic", "shipments", "max.message.bytes", "500000"],
  ["policy", "thirty-days", "retention.topic.bytes", "50000000000"],
  ["group", "tills", "consumer.session.timeout.ms", "50000"],
] as const) {
  test(`a live setting of a ${scope} is changed and reset`, async ({ page }) => {
    const row = page.getByRole("row", { name: new RegExp(`^${setting} `) });
    await page.goto(`/cluster/live-settings?search=${setting}`);
    await page.getByLabel("Scope").selectOption(scope);
    if (scope === "node") await page.getByLabel("Node", { exact: true }).selectOption(name);
    else await page.getByLabel("Exact name").fill(name);
    await button(row, "Edit").click();
    await page.getByRole("dialog").getByRole("textbox").fill(value);
    await confirm(page, "Save");
    await expect(row).toContainText(value);
    await button(row, "Reset").click();
    await confirm(page, "Reset");
    await expect(row).not.toContainText(value);
  });
}
