// An OpenID Connect provider on a free loopback port, with HTTPS. It prints its issuer, answers each command on
// standard input with one line of JSON, and exits when that input closes.

import { createPublicKey, generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { createInterface } from "node:readline";

// The library prints its notices on standard output.
console.info = console.warn = () => {};
const { default: Provider } = await import("oidc-provider");

const keys = {
  rsa: generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey,
  ec: generateKeyPairSync("ec", { namedCurve: "P-256" }).privateKey,
};
let handler;
let lifetime;
let fetches = 0;

const tls = { cert: readFileSync("n1.pem"), key: readFileSync("n1-key.pem") };
const server = createServer(tls, (request, response) => {
  fetches += request.url === "/jwks";
  response.setHeader("connection", "close");
  handler(request, response);
});
await once(server.listen(0, "127.0.0.1"), "listening");
const issuer = `https://127.0.0.1:${server.address().port}`;

const commands = {
  // Publishes these keys, and signs with the first.
  keys(...ids) {
    const alg = ids[0] === "rsa" ? "RS256" : "ES256";
    handler = new Provider(issuer, {
      jwks: { keys: ids.map((kid) => ({ ...keys[kid].export({ format: "jwk" }), kid })) },
      clients: ["admin", "consumer", "stranger"].map((client_id) => ({
        client_id,
        client_secret: "secret",
        grant_types: ["client_credentials"],
        response_types: [],
        id_token_signed_response_alg: alg,
      })),
      ttl: { ClientCredentials: () => lifetime },
      features: {
        clientCredentials: { enabled: true },
        resourceIndicators: {
          defaultResource: () => "urn:malachi",
          getResourceServerInfo: () => ({ scope: "", accessTokenFormat: "jwt", jwt: { sign: { alg } } }),
        },
      },
    }).callback();
  },
  async token(client, seconds) {
    lifetime = Number(seconds);
    const response = await fetch(`${issuer}/token`, {
      method: "POST",
      headers: { authorization: `Basic ${btoa(`${client}:secret`)}` },
      body: new URLSearchParams({ grant_type: "client_credentials" }),
    });
    if (!response.ok) throw new Error(await response.text());
    return (await response.json()).access_token;
  },
  // Drops every request until the next `keys`.
  fail() {
    handler = (request) => request.socket.destroy();
  },
  fetches: () => String(fetches),
  pem: (id) => createPublicKey(keys[id]).export({ format: "pem", type: "spki" }),
};

commands.keys("rsa");
console.log(JSON.stringify(issuer));
for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...args] = line.split(" ");
  console.log(JSON.stringify((await commands[name](...args)) ?? ""));
}
process.exit();
