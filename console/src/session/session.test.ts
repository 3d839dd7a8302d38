import { expect, test } from "vitest";
import { hasRole, ROLES } from "./session";

const rolesOf = (user: Parameters<typeof hasRole>[0]) => ROLES.filter((role) => hasRole(user, role));

test("a role includes the weaker ones", () => {
  expect(rolesOf({ role: "operator", permissions: [] })).toEqual(["viewer", "operator"]);
});

test("only the admin permission implies a role", () => {
  expect(rolesOf({ role: "viewer", permissions: ["admin"] })).toEqual(ROLES);
  expect(rolesOf({ role: null, permissions: ["produce", "consume"] })).toEqual([]);
});
