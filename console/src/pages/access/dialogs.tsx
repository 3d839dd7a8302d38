import { Checkbox, Radio, Stack, TextInput } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { Confirm, Notice } from "@/components";
import { humanize } from "@/lib/format";
import { roleOf, ROLES, useSession, type Role } from "@/session/session";
import { PERMISSIONS, ROLE_RIGHTS } from "./Roles";

interface Props {
  user: Schema<"User">;
  onClose: () => void;
}

type Permission = keyof typeof PERMISSIONS;

export function CreateUser({ onClose }: { onClose: () => void }) {
  const [username, setUsername] = useInputState("");
  const [password, setPassword] = useInputState("");
  const [permissions, setPermissions] = useState<Permission[]>([]);
  const [role, setRole] = useState<Role | null>(null);
  const create = useMutation({
    mutationFn: () => unwrap(api.POST("/api/v1/users", { body: { username, password, permissions, role } })),
    meta: { success: `Created ${username}` },
  });
  return (
    <Confirm
      title="Create a user"
      confirmLabel="Create user"
      mutation={create}
      onConfirm={create.mutate}
      onClose={onClose}
    >
      <TextInput
        label="Username"
        required
        autoComplete="off"
        value={username}
        onChange={setUsername}
        data-autofocus
      />
      <TextInput
        label="Password"
        type="password"
        required
        autoComplete="new-password"
        value={password}
        onChange={setPassword}
      />
      <PermissionsInput value={permissions} onChange={setPermissions} />
      <RoleInput value={role} onChange={setRole} />
    </Confirm>
  );
}

export function ChangePermissions({ user, onClose }: Props) {
  const { username } = user;
  const isSelf = useSession().username === username;
  const [permissions, setPermissions] = useState(user.permissions);
  const change = useMutation({
    mutationFn: () =>
      unwrap(
        api.PUT("/api/v1/users/{username}/permissions", {
          params: { path: { username } },
          body: { permissions },
        }),
      ),
    meta: { success: `Changed the permissions of ${username}` },
  });
  return (
    <Confirm
      title={`Access of ${username}`}
      confirmLabel="Change permissions"
      mutation={change}
      onConfirm={change.mutate}
      onClose={onClose}
    >
      Producers and consumers that lose access stop at once.
      <PermissionsInput value={permissions} onChange={setPermissions} />
      {isSelf && roleOf({ ...user, permissions }) !== "admin" && (
        <Notice tone="warn">You will lose access to this page, and cannot undo that yourself.</Notice>
      )}
    </Confirm>
  );
}

export function ChangeRole({ user, onClose }: Props) {
  const { username } = user;
  const isSelf = useSession().username === username;
  const [role, setRole] = useState(roleOf(user) ?? null);
  const change = useMutation({
    mutationFn: () =>
      unwrap(api.PUT("/api/v1/users/{username}/role", { params: { path: { username } }, body: { role } })),
    meta: { success: `Changed the role of ${username}` },
  });
  return (
    <Confirm
      title={`Role of ${username}`}
      confirmLabel="Change role"
      mutation={change}
      onConfirm={change.mutate}
      onClose={onClose}
    >
      <RoleInput value={role} onChange={setRole} />
      {isSelf && role !== "admin" && (
        <Notice tone="warn">You will lose access to this page, and cannot undo that yourself.</Notice>
      )}
    </Confirm>
  );
}

export function ChangePassword({ user: { username }, onClose }: Props) {
  const [password, setPassword] = useInputState("");
  const change = useMutation({
    mutationFn: () =>
      unwrap(
        api.PUT("/api/v1/users/{username}/password", { params: { path: { username } }, body: { password } }),
      ),
    meta: { success: `Changed the password of ${username}` },
  });
  return (
    <Confirm
      title={`Password of ${username}`}
      confirmLabel="Change password"
      mutation={change}
      onConfirm={change.mutate}
      onClose={onClose}
    >
      The user's sessions and connections end. Its clients cannot reconnect until they have the new password.
      <TextInput
        label="New password"
        type="password"
        required
        autoComplete="new-password"
        value={password}
        onChange={setPassword}
        data-autofocus
      />
    </Confirm>
  );
}

export function DeleteUser({ user: { username }, onClose }: Props) {
  const remove = useMutation({
    mutationFn: () => unwrap(api.DELETE("/api/v1/users/{username}", { params: { path: { username } } })),
    meta: { success: `Deleted ${username}` },
  });
  return (
    <Confirm
      title={`Delete ${username}`}
      confirmLabel="Delete user"
      typeToConfirm={username}
      mutation={remove}
      onConfirm={remove.mutate}
      onClose={onClose}
    >
      The user's password, role and allow rules will be lost, and its producers and consumers are
      disconnected. Records and group positions stay. Client certificates with this name are refused while the
      cluster remembers the deletion. Only a deny rule is permanent.
    </Confirm>
  );
}

function RoleInput({ value, onChange }: { value: Role | null; onChange: (role: Role | null) => void }) {
  return (
    <Radio.Group
      label="Role"
      value={value ?? "none"}
      onChange={(name) => onChange(ROLES.find((role) => role === name) ?? null)}
    >
      <Stack gap="xs" mt="xs">
        <Radio value="none" label="None" />
        {ROLES.map((role) => (
          <Radio key={role} value={role} label={humanize(role)} description={ROLE_RIGHTS[role]} />
        ))}
      </Stack>
    </Radio.Group>
  );
}

function PermissionsInput({
  value,
  onChange,
}: {
  value: Permission[];
  onChange: (names: Permission[]) => void;
}) {
  return (
    <Checkbox.Group
      label="Permissions"
      description="To limit the user to some topics, select none and add ACLs afterwards."
      value={value}
      onChange={(names) => onChange(names as Permission[])}
    >
      <Stack gap="xs" mt="xs">
        {Object.entries(PERMISSIONS).map(([name, right]) => (
          <Checkbox key={name} value={name} label={humanize(name)} description={right} />
        ))}
      </Stack>
    </Checkbox.Group>
  );
}
