import type { Cluster } from "./cluster";

export const VIEWER = { username: "vera", password: "look-but-do-not-touch" };

const TOPICS = ["orders", "payments", "inventory.updates", "shipments", "web.clicks", "audit.log"];
const FIXED = { partitions: 3, settings: { "max.message.bytes": "65536" } };

/** A small shop. `orders` has been split unevenly and merged, and its group `billing` lags behind. */
export async function seed(cluster: Cluster) {
  const post = (path: string, body: unknown) => cluster.api("POST", path, body);
  await Promise.all(
    TOPICS.map(async (topic, index) => {
      await post("/topics", { topic, ...(topic === "web.clicks" && FIXED) });
      await produce(cluster, topic, 300 - 45 * index);
    }),
  );
  await catchUp(cluster, "orders", "billing");
  await catchUp(cluster, "payments", "fraud-detection");
  for (const range of [0, 1, 2, 4, 5, 8]) {
    await post("/topics/orders/ranges/split", { range });
    await produce(cluster, "orders", 120);
  }
  await post("/topics/orders/ranges/merge", { a: 9, b: 10 });
  await catchUp(cluster, "orders", "fulfilment");
  await cluster.api("PUT", "/policies/thirty-days", { "retention.max_age_ms": 30 * 86_400_000 });
  await cluster.api("PUT", "/topics/orders/policy", { policy: "thirty-days" });

  await post("/users", { ...VIEWER, permissions: [], role: "viewer" });
  await post("/users", {
    username: "oscar",
    password: "on-call-this-week",
    permissions: ["consume"],
    role: "operator",
  });
  await post("/users", { username: "billing", password: "only-what-it-needs", permissions: [] });
  await post("/users/billing/acls", { operation: "consume", pattern: "orders*" });
  await post("/users/billing/acls", { operation: "produce", pattern: "payments" });
}

let lastOrder = 48_000;

/** Produces orders. A few customers place most of them, which skews the load of the ranges. */
export async function produce(cluster: Cluster, topic: string, count: number) {
  const records = Array.from({ length: count }, () => {
    const order = ++lastOrder;
    return {
      key: `customer-${1000 + Math.floor((((order * 37) % 101) / 101) ** 3 * 60)}`,
      value: JSON.stringify({
        order,
        status: ["placed", "paid", "shipped"][order % 3],
        total: ((order * 7919) % 30_000) / 100,
        currency: "EUR",
        items: [{ sku: `SKU-${order % 997}`, quantity: 1 + (order % 4) }],
      }),
    };
  });
  await cluster.api("POST", `/topics/${topic}/records`, { records });
}

/** Commits the end of the topic as the position of a group. */
export async function catchUp(cluster: Cluster, topic: string, group: string) {
  const { cursor } = await cluster.api("GET", `/topics/${topic}/records?from=latest`);
  await cluster.api("POST", `/topics/${topic}/records/commit`, { group, cursor });
}

/** Fails enough logins to lock a user out. */
export async function lockOut(cluster: Cluster, username: string) {
  for (let attempt = 0; attempt < 5; attempt++) {
    await cluster.api("POST", "/login", { username, password: "a wrong guess" }).catch(() => null);
  }
}
