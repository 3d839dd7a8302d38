import { ADMIN } from "./support/cluster";
import { button, expect, logIn, test } from "./support/test";

test("under a path prefix, no request or link leaves it", async ({ page, cluster }) => {
  const root = `${cluster.url(3)}/ops/malachi/`;
  const urls: string[] = [];
  page.on("request", (request) => urls.push(request.url()));
  await cluster.api("POST", "/topics", { topic: "prefix.v1" });
  await page.goto(`${root}topics/prefix.v1/records?mode=live`);
  await logIn(page, ADMIN);
  await expect(page.getByText("Following")).toBeVisible();
  await cluster.api("POST", "/topics/prefix.v1/records", { records: [{ value: "tailed" }] });
  await expect(page.getByText("tailed")).toBeVisible();
  urls.push(...(await page.evaluate(() => Array.from(document.links, (link) => link.href))));

  await page.getByRole("navigation", { name: "Main" }).getByRole("link", { name: "Topics" }).click();
  await expect(page.locator("h1")).toHaveText("Topics");
  await page.getByRole("searchbox").fill("prefix");
  await expect(page).toHaveURL((url) => url.href.startsWith(`${root}topics?`));
  await page.getByRole("link", { name: "prefix.v1" }).click();
  await expect(page).toHaveURL(`${root}topics/prefix.v1/keyspace`);
  await button(page, "Log out").click();
  await expect(page).toHaveURL(root);
  expect(urls.filter((url) => !`${url}/`.startsWith(root))).toEqual([]);

  await page.goto(`${cluster.url(3)}/groups`);
  await expect(page).toHaveURL(`${root}groups`);
});
