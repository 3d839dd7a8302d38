// An OpenID Connect provider on a free loopback port, with HTTPS. It prints its issuer, answers each command on
// standard input with one line of JSON, and exits when that input closes.

import { createPublicKey, generateKeyPairSync, sign } from "node:crypto";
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
let provider;
// The claims of the person at the browser, and those that replace them in a faulty ID token.
let person;
let faults;

const tls = { cert: readFileSync("n1.pem"), key: readFileSync("n1-key.pem") };
const server = createServer(tls, (request, response) => {
  fetches += request.url === "/jwks";
  response.setHeader("connection", "close");
  if (request.url.startsWith("/interaction/")) void consent(request, response);
  else handler(request, response);
});
await once(server.listen(0, "127.0.0.1"), "listening");
const issuer = `https://127.0.0.1:${server.address().port}`;

async function consent(request, response) {
  if (!person) return provider.interactionFinished(request, response, { error: "access_denied" });
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId: person.sub, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId: person.sub }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

// Signs with the RSA key, unless the faults include `unsigned`.
async function applyFaults(context, next) {
  await next();
  if (!faults || !context.body?.id_token) return;
  context.body.expires_in = faults.expires_in ?? context.body.expires_in;
  const [header, payload, old] = context.body.id_token.split(".");
  const claims = { ...JSON.parse(Buffer.from(payload, "base64url")), ...faults };
  const message = `${header}.${Buffer.from(JSON.stringify(claims)).toString("base64url")}`;
  const signature = sign("sha256", Buffer.from(message), keys.rsa).toString("base64url");
  context.body.id_token = `${message}.${faults.unsigned ? old : signature}`;
}

const commands = {
  // Publishes these keys, and signs with the first.
  keys(...ids) {
    const alg = ids[0] === "rsa" ? "RS256" : "ES256";
    provider = new Provider(issuer, {
      jwks: { keys: ids.map((kid) => ({ ...keys[kid].export({ format: "jwk" }), kid })) },
      clients: ["admin", "consumer", "stranger", "console"].map((client_id) => ({
        client_id,
        client_secret: "secret",
        grant_types: ["client_credentials", "authorization_code"],
        response_types: ["code"],
        redirect_uris: ["https://localhost/malachi/api/v1/sso/callback"],
        id_token_signed_response_alg: alg,
      })),
      ttl: { ClientCredentials: () => lifetime },
      pkce: { required: () => true },
      claims: { openid: ["sub"], profile: ["realm"], email: ["email", "email_verified"] },
      conformIdTokenClaims: false,
      findAccount: (_, accountId) => ({ accountId, claims: () => person }),
      features: {
        devInteractions: { enabled: false },
        clientCredentials: { enabled: true },
        resourceIndicators: {
          defaultResource: (_, client) => (client.clientId === "console" ? undefined : "urn:malachi"),
          getResourceServerInfo: () => ({ scope: "", accessTokenFormat: "jwt", jwt: { sign: { alg } } }),
        },
      },
    });
    provider.use(applyFaults);
    handler = provider.callback();
  },
  person: (json) => void (person = JSON.parse(json)),
  faults: (json) => void (faults = JSON.parse(json)),
  // Follows redirects like a new browser, and returns the first URL outside the provider.
  async browse(url) {
    const cookies = [];
    while (url.startsWith(issuer)) {
      const response = await fetch(url, { redirect: "manual", headers: { cookie: cookies.join("; ") } });
      if (!response.headers.has("location")) throw new Error(await response.text());
      cookies.unshift(...response.headers.getSetCookie().map((cookie) => cookie.split(";")[0]));
      url = new URL(response.headers.get("location"), issuer).href;
    }
    return url;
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
