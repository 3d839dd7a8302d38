import { SimpleGrid } from "@mantine/core";
import { Facts, Panel, Status } from "@/components";
import { humanize } from "@/lib/format";
import { roleOf, ROLES, useSession, type Role } from "@/session/session";

export const ROLE_RIGHTS: Record<Role, string> = {
  viewer: "Sees topics, consumer groups, the cluster and its metrics.",
  operator: "Also creates, splits and deletes topics, resets groups, drains nodes and reshards.",
  admin: "Also manages users, roles, ACLs, lockouts, settings, quotas and storage policies.",
};

export const PERMISSIONS = {
  produce: "Writes to every topic.",
  consume: "Reads every topic.",
  admin: "May do everything, and implies the admin role.",
};

export function Roles() {
  const own = roleOf(useSession());
  return (
    <>
      <SimpleGrid cols={{ base: 1, md: 3 }}>
        {ROLES.map((role) => (
          <Panel
            key={role}
            title={humanize(role)}
            actions={role === own && <Status tone="good">Your role</Status>}
          >
            {ROLE_RIGHTS[role]}
          </Panel>
        ))}
      </SimpleGrid>
      <Panel
        title="Access to records"
        description="No role grants it. With MALACHI_ACL_STRICT, only ACLs and the admin permission do."
      >
        <Facts
          items={[
            ...Object.entries(PERMISSIONS).map(
              ([name, right]) => [`${humanize(name)} permission`, right] as const,
            ),
            ["ACL", "Grants produce or consume on one topic, or on all topics with a prefix."],
          ]}
        />
      </Panel>
    </>
  );
}
