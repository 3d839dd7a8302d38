import { lockOut } from "./support/seed";
import { button, confirm, expect, test } from "./support/test";

test("a user is created, given rights, unlocked and deleted", async ({ page, cluster }) => {
  const username = "spiffe://shop/ana.b";
  const row = page.getByRole("row", { name: username });
  const logIn = () => cluster.api("POST", "/login", { username, password: "the-second-password" });

  await page.goto("/access");
  await button(page, "Create user").click();
  await page.getByLabel("Username").fill(username);
  await page.getByLabel("Password").fill("the-first-password");
  await confirm(page, "Create user");

  await button(row, "Role").click();
  await page.getByRole("radio", { name: "Operator" }).check();
  await confirm(page, "Change role");
  await expect(row).toContainText("Operator");

  await button(row, "Password").click();
  await page.getByLabel("New password").fill("the-second-password");
  await confirm(page, "Change password");

  await button(row, "ACLs").click();
  await page.getByRole("textbox").fill("web.*");
  await button(page, "Grant").click();
  await button(page.getByRole("row", { name: "consume web.*" }), "Revoke").click();
  await confirm(page, "Revoke access");
  await expect(page.getByText("No ACLs")).toBeVisible();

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
