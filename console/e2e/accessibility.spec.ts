import { expectAccessible, setTheme, test } from "./support/test";
import { open, VIEWS } from "./support/views";

for (const [name, view] of Object.entries(VIEWS)) {
  test(`${name} is accessible in both themes`, async ({ page }) => {
    await open(page, view);
    for (const theme of ["light", "dark"] as const) {
      await setTheme(page, theme);
      await expectAccessible(page);
    }
  });
}
