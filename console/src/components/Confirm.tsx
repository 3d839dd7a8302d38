import { Button, Code, Group, Modal, Stack, TextInput, type ModalProps } from "@mantine/core";
import { useEffect, useEffectEvent, useState, type ReactNode } from "react";
import { useReturnFocus } from "@/lib/focus";
import { ErrorNotice } from "./notices";

interface Props {
  title: string;
  confirmLabel: string;
  /** The mutation that `onConfirm` starts. Its error is shown, and its success closes the dialog. */
  mutation: { isPending: boolean; isSuccess: boolean; error: Error | null; reset: () => void };
  onConfirm: () => void;
  onClose: () => void;
  /** A name that must be typed first, for an action that cannot be undone. Implies `destructive`. */
  typeToConfirm?: string;
  destructive?: boolean;
  disabled?: boolean;
  size?: ModalProps["size"];
  /** What will happen or be lost, and any form fields. */
  children: ReactNode;
}

/** A dialog that runs one mutation. Mount it only while it is open, so that it always starts empty. */
export function Confirm({
  title,
  confirmLabel,
  mutation,
  onConfirm,
  onClose,
  typeToConfirm,
  destructive = typeToConfirm !== undefined,
  disabled,
  size = 520,
  children,
}: Props) {
  const [typed, setTyped] = useState("");
  useReturnFocus();
  const ready = !disabled && (typeToConfirm === undefined || typed === typeToConfirm);

  function close() {
    // Closing would not cancel the request, only hide its outcome.
    if (mutation.isPending) return;
    mutation.reset();
    onClose();
  }
  const onSuccess = useEffectEvent(close);
  useEffect(() => {
    if (mutation.isSuccess) onSuccess();
  }, [mutation.isSuccess]);

  return (
    <Modal opened title={title} onClose={close} size={size} padding="lg">
      <form
        onSubmit={(event) => {
          event.preventDefault();
          if (ready && !mutation.isPending) onConfirm();
        }}
      >
        <Stack>
          {children}
          {typeToConfirm !== undefined && (
            <TextInput
              label={
                <>
                  Type <Code>{typeToConfirm}</Code> to confirm
                </>
              }
              value={typed}
              onChange={(event) => setTyped(event.target.value)}
              autoComplete="off"
              data-autofocus
            />
          )}
          <ErrorNotice error={mutation.error} />
          <Group justify="end" gap="xs" mt="xs">
            <Button variant="default" onClick={close} disabled={mutation.isPending}>
              Cancel
            </Button>
            <Button
              type="submit"
              color={destructive ? "red" : undefined}
              disabled={!ready}
              loading={mutation.isPending}
            >
              {confirmLabel}
            </Button>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}
