import { once } from "node:events";
import { lockOut } from "./support/seed";
import { button, confirm, expect, expectAccessible, test } from "./support/test";

test("a user is created, given rights, unlocked and deleted", async ({ page, cluster }) => {
  const username = "spiffe://shop/ana.b";
  const row = page.getByRole("row", { name: username });
  const logIn = () => cluster.api("POST", "/login", { username, password: "the-second-password" });

  await page.goto("/access");
  await button(page, "Create user").click();
  await page.getByLabel("Username").fill(username);
  await page.getByRole("dialog").getByLabel("Password").fill("the-first-password");
  await confirm(page, "Create user");

  await button(row, "Role").click();
  await page.getByRole("radio", { name: "Operator" }).check();
  await confirm(page, "Change role");
  await expect(row).toContainText("Operator");

  await button(row, "Password").click();
  await page.getByLabel("New password").fill("the-second-password");
  await confirm(page, "Change password");

  await button(row, "Permissions").click();
  await page.getByRole("checkbox", { name: "Consume" }).check();
  await confirm(page, "Change permissions");

  await button(row, "ACLs").click();
  await page.getByRole("textbox").fill("web.*");
  await button(page, "Grant").click();
  await expect(page.getByText("has the global consume permission")).toBeVisible();
  await button(page.getByRole("row", { name: "consume web.*" }), "Revoke").click();
  await confirm(page, "Revoke access");
  await expect(page.getByText("No grants")).toBeVisible();

  await lockOut(cluster, username);
  await expect(logIn()).rejects.toThrow("account_locked");
  await page.goto("/access/lockouts");
  await button(row, "Unlock").click();
  await expect(row).toBeHidden();
  await logIn();

  await page.goto("/access");
  await button(row, "Delete").click();
  await expect(button(page, "Delete user")).toBeDisabled();
  await page.getByRole("textbox").fill(username);
  await confirm(page, "Delete user");
  await expect(row).toBeHidden();
  await expect(logIn()).rejects.toThrow("invalid_credentials");
});

test("a user's ACLs include the rules that are no grants", async ({ page, cluster }) => {
  await cluster.api("POST", "/users", { username: "auditor", password: "the-first-password" });
  await cluster.api("POST", "/users/auditor/acls", { operation: "consume", pattern: "web.*" });
  const command = "acl add deny auditor describe_configs --topic web.payments.* --from 192.168.100.0/24";
  const [status] = await once(cluster.client(...command.split(" ")), "exit");
  expect(status).toBe(0);

  await page.goto("/access");
  await button(page.getByRole("row", { name: "auditor" }), "ACLs").click();
  await expect(page.getByRole("row", { name: "consume web.*" })).toBeVisible();
  const rule = page.getByRole("row", { name: "deny this user describe_configs" });
  await expect(rule).toContainText("web.payments.");
  await expect(rule.getByText("192.168.100.0/24")).toBeInViewport({ ratio: 1 });
  await expectAccessible(page);
});

test("users are imported and exported, and change their own password", async ({ page }) => {
  // The hash of "password".
  const password_hash =
    "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";
  await page.goto("/access");
  const download = page.waitForEvent("download");
  await button(page, "Export").click();
  expect((await download).suggestedFilename()).toBe("users.json");

  await button(page, "Import").click();
  await page
    .getByRole("textbox")
    .fill(JSON.stringify([{ username: "ivy", password_hash, role: "viewer" }, {}]));
  await button(page, "Import users").click();
  await expect(page.getByText("Imported 1, skipped 1")).toBeVisible();

  await page.request.post("/api/v1/login", { data: { username: "ivy", password: "password" } });
  await page.goto("/");
  await button(page, "Change your password").click();
  await page.getByLabel("Current password").fill("password");
  await page.getByLabel("New password").fill("chosen-by-herself");
  await button(page, "Change password").click();
  await expect(page.getByLabel("Username")).toBeVisible();
});

test("a rule is added, decides a check, and is removed", async ({ page, cluster }) => {
  await cluster.api("POST", "/users", {
    username: "intern",
    password: "the-first-password",
    permissions: ["consume"],
  });
  const dialog = page.getByRole("dialog");
  await page.goto("/access/rules");
  await button(page, "Add rule").click();
  await dialog.getByLabel("Effect").selectOption("deny");
  await dialog.getByLabel("User").fill("intern");
  await dialog.getByLabel("Name").fill("pay*");
  await dialog.getByLabel("Only from").fill("office");
  await button(dialog, "Add rule").click();
  await expect(dialog.getByRole("alert")).toContainText("IP address or a network");
  await dialog.getByLabel("Only from").fill("");
  await button(dialog, "Add rule").click();
  await expect(dialog).toBeHidden();

  await page.getByRole("link", { name: "Check access" }).click();
  await page.getByLabel("User", { exact: true }).fill("intern");
  await page.getByLabel("Name", { exact: true }).fill("payments");
  await button(page, "Check").click();
  const answer = page.getByRole("main").getByRole("status");
  await expect(answer).toContainText(/Denied.*deny User:intern read on topic prefix "pay"/);

  await page.getByRole("link", { name: "Show the rules" }).click();
  await button(page.getByRole("row", { name: "deny intern read" }), "Remove").click();
  await confirm(page, "Remove rule");
  await page.goBack();
  await expect(answer).toContainText(/Allowed.*global permission/);
});
