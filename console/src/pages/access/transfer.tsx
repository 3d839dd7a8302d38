import { Button, Code, List, Modal, Stack, Textarea } from "@mantine/core";
import { useDisclosure, useInputState } from "@mantine/hooks";
import { notifications } from "@mantine/notifications";
import { useMutation } from "@tanstack/react-query";
import { api, unwrap, type Schema } from "@/api/client";
import { ErrorNotice, Notice } from "@/components";
import { saveFile } from "@/lib/download";
import { useReturnFocus } from "@/lib/focus";

async function downloadUsers() {
  const users: Schema<"ExportedUser">[] = [];
  let after: string | undefined;
  do {
    const page = await unwrap(api.GET("/api/v1/user-export", { params: { query: { after, limit: 1000 } } }));
    users.push(...page.users);
    after = page.next ?? undefined;
  } while (after);
  saveFile("users.json", [JSON.stringify(users, null, 2)]);
}

export function ExportUsers() {
  const download = useMutation({
    mutationFn: downloadUsers,
    onError: ({ message }) => notifications.show({ title: "Could not export users", message, color: "red" }),
  });
  return (
    <Button variant="default" loading={download.isPending} onClick={() => download.mutate()}>
      Export
    </Button>
  );
}

export function ImportUsers() {
  const [opened, { open, close }] = useDisclosure();
  return (
    <>
      <Button variant="default" onClick={open}>
        Import
      </Button>
      {opened && <ImportDialog onClose={close} />}
    </>
  );
}

/** Unlike `Confirm`, this stays open after success, to show which entries were skipped. */
function ImportDialog({ onClose }: { onClose: () => void }) {
  useReturnFocus();
  const [text, setText] = useInputState("");
  const upload = useMutation({
    mutationFn: async () => unwrap(api.POST("/api/v1/user-import", { body: { users: JSON.parse(text) } })),
  });
  const report = upload.data;
  return (
    <Modal opened title="Import users" onClose={onClose} size="lg" padding="lg">
      <Stack>
        <div>
          Each entry has a <Code>username</Code>, an Argon2 <Code>password_hash</Code>, and optionally{" "}
          <Code>permissions</Code> and a <Code>role</Code>. Existing users are not changed.
        </div>
        <Textarea
          label="JSON list of users"
          rows={8}
          spellCheck={false}
          value={text}
          onChange={setText}
          data-autofocus
        />
        <ErrorNotice error={upload.error} />
        {report && (
          <Notice
            tone={report.skipped > 0 ? "warn" : "info"}
            role="alert"
            title={`Imported ${report.imported}, skipped ${report.skipped}`}
          >
            <List size="sm">
              {report.problems.map((problem) => (
                <List.Item key={problem}>{problem}</List.Item>
              ))}
            </List>
          </Notice>
        )}
        <Button ml="auto" disabled={!text} loading={upload.isPending} onClick={() => upload.mutate()}>
          Import users
        </Button>
      </Stack>
    </Modal>
  );
}
