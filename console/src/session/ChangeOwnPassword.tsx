import { TextInput } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { useMutation } from "@tanstack/react-query";
import { api, unwrap } from "@/api/client";
import { Confirm } from "@/components";

export function ChangeOwnPassword({ onClose }: { onClose: () => void }) {
  const [current_password, setCurrent] = useInputState("");
  const [new_password, setNew] = useInputState("");
  const change = useMutation({
    mutationFn: () => unwrap(api.PUT("/api/v1/me/password", { body: { current_password, new_password } })),
    meta: { success: "Changed your password" },
  });
  return (
    <Confirm
      title="Change your password"
      confirmLabel="Change password"
      mutation={change}
      onConfirm={change.mutate}
      onClose={onClose}
    >
      All your sessions and connections end, so you will have to log in again.
      <TextInput
        label="Current password"
        type="password"
        required
        autoComplete="current-password"
        value={current_password}
        onChange={setCurrent}
        data-autofocus
      />
      <TextInput
        label="New password"
        type="password"
        required
        autoComplete="new-password"
        value={new_password}
        onChange={setNew}
      />
    </Confirm>
  );
}
