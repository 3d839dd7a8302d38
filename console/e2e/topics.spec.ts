import { expect, expectAccessible, test } from "./support/test";

test("a topic is split, merged, given a policy and deleted", async ({ page, cluster }) => {
  const button = (name: string) => page.getByRole("button", { name, exact: true });
  const dialog = page.getByRole("dialog");
  const selected = page.getByRole("option", { selected: true });
  await cluster.api("POST", "/topics", { topic: "life.cycle" });
  await cluster.api("POST", "/topics/life.cycle/records", { records: [{ value: "1" }, { value: "2" }] });
  await page.goto("/topics/life.cycle/");

  await expect(button("Merge range")).toBeDisabled();
  await button("Split range").click();
  await button("Split").click();
  await expect(selected).toHaveAccessibleName("Range 1");
  await page.getByRole("listbox", { name: "Keyspace map" }).press("ArrowRight");
  await expect(selected).toHaveAccessibleName("Range 2");
  await button("Merge range").click();
  await button("Merge").click();
  await expect(page.getByText("after 1 split and 1 merge")).toBeVisible();

  await page.getByRole("link", { name: "Policy" }).click();
  await button("Create policy").click();
  await dialog.getByLabel("Name").fill("five-hours");
  await dialog.getByLabel("Maximum age", { exact: true }).selectOption("On");
  await dialog.getByLabel("Maximum age: value").fill("5");
  await dialog.getByLabel("Maximum age: unit").selectOption({ label: "hours" });
  await expectAccessible(page);
  await button("Save").click();
  await page
    .getByRole("row", { name: "five-hours" })
    .getByRole("button", { name: "Use for this topic" })
    .click();
  await button("Apply").click();
  await expect(page.getByRole("table", { name: "Settings in effect" })).toContainText("5 h");

  await button("Delete topic").click();
  await expect(dialog).toContainText("You will lose 2 records");
  await dialog.getByRole("textbox").fill("life.cycle");
  await dialog.getByRole("button", { name: "Delete" }).click();
  await expect(page).toHaveURL(/\/topics$/);
  await page.goto("/topics/life.cycle/");
  await expect(page.getByText("No such topic")).toBeVisible();
});
