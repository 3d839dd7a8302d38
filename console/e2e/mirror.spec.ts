import { once } from "node:events";
import { Cluster } from "./support/cluster";
import { expect, expectAccessible, test } from "./support/test";

test("a mirror shows its age, and why it has stopped", async ({ page, cluster }, info) => {
  test.slow();
  const topic = "standby.orders";
  const source = new Cluster();
  await source.start();
  const command = ["import", "kafka", source.kafkaAddress()];
  let follower;
  try {
    await source.api("POST", "/topics", { topic });
    expect(await once(cluster.client(...command), "exit")).toEqual([0, null]);
    await page.goto(`/topics/${topic}/`);
    await expect(page.getByText("Committed offsets are at most")).toBeVisible();
    await page.screenshot({ path: info.outputPath("following.png") });

    await source.api("DELETE", `/topics/${topic}`);
    follower = cluster.client(...command, "--follow");
    await expect(page.getByText("This mirror has stopped: deleted")).toBeVisible({ timeout: 60_000 });
    await expectAccessible(page);
    await page.screenshot({ path: info.outputPath("stopped.png") });
  } finally {
    follower?.kill();
    await source.stop();
  }
  await page.goto("/topics");
  await cluster.api("DELETE", `/topics/${topic}`);
});
