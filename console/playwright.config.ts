import { defineConfig } from "@playwright/test";
import { execFileSync } from "node:child_process";

const chromium = execFileSync("sh", ["-c", 'command -v "${CHROMIUM:-chromium}"'], {
  encoding: "utf8",
}).trim();

export default defineConfig({
  testDir: "e2e",
  // Each worker runs a cluster of its own.
  workers: 1,
  forbidOnly: true,
  reporter: "list",
  // Generous, because tests wait for conditions and must pass on a starved machine.
  timeout: 300_000,
  expect: { timeout: Number(process.env.EXPECT_TIMEOUT_MS ?? 60_000) },
  use: {
    actionTimeout: Number(process.env.EXPECT_TIMEOUT_MS ?? 60_000),
    launchOptions: { executablePath: chromium, args: ["--disable-gpu"] },
    contextOptions: { reducedMotion: "reduce" },
    viewport: { width: 1360, height: 860 },
    screenshot: "only-on-failure",
  },
  projects: [
    { name: "full", testMatch: "*.spec.ts" },
    { name: "screenshots", testMatch: "screenshots.ts" },
    { name: "benchmark", testMatch: "benchmark.ts", timeout: 0 },
  ],
});
