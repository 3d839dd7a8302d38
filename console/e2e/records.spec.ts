import type { Page } from "@playwright/test";
import { readFileSync } from "node:fs";
import type { Cluster } from "./support/cluster";
import { expect, expectAccessible, setTheme, test } from "./support/test";

const rows = (page: Page) => page.getByRole("table", { name: "Records" }).locator("tbody tr");
const button = (page: Page, name: string | RegExp) => page.getByRole("button", { name, exact: true });
const numbered = (count: number) =>
  Array.from({ length: count }, (_, n) => ({ key: `k${n % 10}`, value: `record ${n}.` }));

/** Returns a function that produces to the new topic. */
async function createTopic(cluster: Cluster, name: string) {
  await cluster.api("POST", "/topics", { topic: name });
  return (records: object[]) => cluster.api("POST", `/topics/${name}/records`, { records });
}

test("pages, filters and times are reproduced by their links", async ({ page, cluster }) => {
  await (
    await createTopic(cluster, "rec-browse")
  )(numbered(120));
  await page.goto("/topics/rec-browse/records");
  await expect(rows(page).first()).toContainText("record 119.");
  await button(page, "Older").click();
  await expect(rows(page).first()).toContainText("record 69.");
  await button(page, "Newer").click();
  await expect(rows(page).first()).toContainText("record 119.");

  await rows(page).first().getByRole("button").press("Enter");
  await button(page, "All records with this key").click();
  await expect(rows(page)).toHaveCount(12);
  await page.getByLabel("Contains").fill("19.");
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL(/key=k9&contains=19/);
  await page.reload();
  await expect(rows(page)).toContainText(["record 119.", "record 19."]);
  await expect(page.getByText(/^2 matching records · scanned 120 records/)).toBeVisible();

  await page.getByLabel("Before").fill("2001-02-03T04:05:06");
  await button(page, "Search").click();
  await expect(page.getByText("No record matches")).toBeVisible();
  await page.getByText("Oldest", { exact: true }).click();
  await expect(rows(page)).toContainText(["record 19.", "record 119."]);
  await expect(page.getByLabel("From")).toHaveValue("2001-02-03T04:05:06");
});

test("records are filtered by JSON field and exported exactly", async ({ page, cluster }) => {
  const produce = await createTopic(cluster, "rec-export");
  const values = ["3", "2", "3"].map((digit, n) => `{"user":{"id":900719925474099${digit}},"price":${n}.10}`);
  await produce([...numbered(1100), ...values.map((value) => ({ key_base64: "AP8=", value }))]);
  async function save(label: string | RegExp) {
    const [file] = await Promise.all([page.waitForEvent("download"), button(page, label).click()]);
    const lines = readFileSync(await file.path(), "utf8")
      .trimEnd()
      .split("\n");
    return { name: file.suggestedFilename(), records: lines.map((line) => JSON.parse(line)) };
  }
  await page.goto("/topics/rec-export/records");
  expect((await save("Export")).records).toHaveLength(1103);

  await page.route("**/records/search", (route) =>
    route.request().postDataJSON().cursor ? undefined : route.continue(),
  );
  await button(page, "Export").click();
  expect((await save(/^Stop export \([1-9]/)).name).toBe("rec-export.partial.jsonl");
  await expect(
    page.getByRole("alert").filter({ hasText: "The export is incomplete" }).getByLabel("Dismiss"),
  ).toBeVisible();
  await page.unrouteAll({ behavior: "ignoreErrors" });

  await page.getByLabel("JSON field").fill("user.id");
  await page.getByLabel("Equals").fill("9007199254740993");
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL(/field=user.id&equals=9007199254740993/);
  await expect(rows(page)).toHaveCount(2);
  expect(await save("Export")).toMatchObject({
    name: "rec-export.jsonl",
    records: [values[0], values[2]].map((value) => ({ key_base64: "AP8=", value })),
  });
});

test("hostile contents are shown as text", async ({ page, cluster }) => {
  const markup = "<img src=x onerror=alert(1)><script>alert(2)</script>";
  const produce = await createTopic(cluster, "rec-hostile");
  await produce([
    { value: "[".repeat(200_000), timestamp: 1e19 },
    { key_base64: "AP8=", value: "invoice\u202efdp.exe\u001b[2J" },
  ]);
  await page.goto("/topics/rec-hostile/records");
  await button(page, "Produce").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Key").fill(markup);
  await dialog.getByLabel("Value").fill(`{"id":9007199254740993,"${markup}":"${markup}"}`);
  await button(page, "Add header").click();
  await dialog.getByLabel("Header 1 name").fill(markup);
  await expectAccessible(page);
  await dialog.getByRole("button", { name: "Produce" }).click();
  await expect(rows(page)).toContainText([markup, "\\x00\\xffinvoice\\u{202e}fdp.exe\\u{1b}[2J", "[[["]);
  await rows(page).last().click();
  await expect(dialog).toContainText("only the start is shown");

  await page.goto(`/topics/rec-hostile/records?${new URLSearchParams({ contains: markup })}`);
  await expect(page.locator("mark")).toHaveText([markup, markup]);
  await rows(page).click();
  await expect(dialog.getByLabel("Value")).toContainText(`"id": 9007199254740993, "${markup}": "${markup}"`);
  await expect(dialog.getByLabel("Headers")).toContainText(markup);
  await expect(page.locator("img[src=x]")).toHaveCount(0);
  for (const theme of ["light", "dark"] as const) {
    await setTheme(page, theme);
    await expectAccessible(page);
  }
});

test("a search shows its progress, and can be cancelled and continued", async ({ page, cluster }) => {
  const produce = await createTopic(cluster, "rec-search");
  // More than one response can hold.
  for (let n = 0; n < 6; n++) await produce([{ value: "needle".padEnd(900_000) }]);
  let isHolding = true;
  await page.route("**/records/search", (route) =>
    isHolding && route.request().postDataJSON().cursor ? undefined : route.continue(),
  );
  await page.goto("/topics/rec-search/records?contains=needle");
  await expect(page.getByText(/^[1-5] matching records? · scanned [1-6] records? \(.*iB\)/)).toBeVisible();
  await button(page, "Cancel").click();
  await expect(page.getByText(/· stopped$/)).toBeVisible();
  isHolding = false;
  await button(page, "Continue").click();
  await expect(page.getByText(/^6 matching records .* reached the start/)).toBeVisible();
});

test("the live tail misses nothing while paused, and keeps only the newest rows", async ({
  page,
  cluster,
}) => {
  const produce = await createTopic(cluster, "rec-live");
  await produce([{ value: "before" }]);
  await page.goto("/topics/rec-live/records?mode=live");
  await expect(page.getByText("Following")).toBeVisible();
  await produce([{ value: "first" }]);
  await expect(rows(page)).toHaveText([/first/]);
  await button(page, "Pause").click();
  await produce(numbered(450));
  await expectAccessible(page);
  await expect(rows(page)).toHaveCount(1);
  await button(page, "Resume").click();
  await expect(page.getByText("451 records received")).toBeVisible();
  await expect(rows(page)).toHaveCount(200);
  await expect(rows(page).first()).toContainText("record 449.");
});

test("a role alone gives no access to records", async ({ page, cluster }) => {
  await createTopic(cluster, "rec-secret");
  const user = { username: "rec-operator", password: "a long test password" };
  await cluster.api("POST", "/users", { ...user, permissions: [], role: "operator" });
  await expect(await page.request.post("/api/v1/login", { data: user })).toBeOK();
  await page.goto("/topics/rec-secret/records");
  await expect(page.getByText("You may not read these records")).toBeVisible();
  await expect(button(page, "Produce")).toBeDisabled();
  await button(page, "Produce").hover();
  await expect(page.getByRole("tooltip")).toContainText("Needs the produce permission");
});
