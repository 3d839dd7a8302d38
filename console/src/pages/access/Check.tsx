import { Button, Stack, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useQuery } from "@tanstack/react-query";
import { useSearchParams } from "react-router";
import { api, unwrap } from "@/api/client";
import { Link, Loaded, Message, Notice, Panel } from "@/components";
import { ActionFields } from "./ruleFields";

/** "May this user do that?" The question is in the URL, so that its answer can be shared. */
export function Check() {
  const [params, setParams] = useSearchParams();
  const asked = {
    user: params.get("user") ?? "",
    resource_type: params.get("resource_type") ?? "topic",
    operation: params.get("operation") ?? "read",
    name: params.get("name") ?? "",
    address: params.get("address") ?? "",
  };
  const form = useForm({ initialValues: asked });
  // An answer must never stand below another question than its own.
  const isAsked = !!asked.user && JSON.stringify(form.values) === JSON.stringify(asked);
  const query = { ...asked, address: asked.address.trim() || undefined };
  const decision = useQuery({
    queryKey: ["access check", query],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/acls/check", { params: { query }, signal })),
    enabled: isAsked,
    gcTime: 0,
  });
  return (
    <Panel
      title="May this user do that?"
      description="Producing needs write on the topic. Consuming needs read on both the topic and the group."
    >
      <form
        onSubmit={form.onSubmit((values) =>
          isAsked ? void decision.refetch() : setParams(values, { replace: true }),
        )}
      >
        <Stack maw={620}>
          <TextInput label="User" required withAsterisk={false} {...form.getInputProps("user")} />
          <ActionFields value={form.values} onChange={form.setValues} />
          {form.values.resource_type !== "cluster" && (
            <TextInput label="Name" required withAsterisk={false} {...form.getInputProps("name")} />
          )}
          <TextInput
            label="Client address"
            description="Without it, deny rules for single addresses apply, and such allow rules do not"
            {...form.getInputProps("address")}
          />
          <Button type="submit" w="fit-content">
            Check
          </Button>
          {isAsked && (
            <Loaded query={decision}>
              {({ allowed, explanation, notes, rule }) => (
                <Notice role="status" tone={allowed ? "good" : "bad"} title={allowed ? "Allowed" : "Denied"}>
                  <Message>{explanation}</Message>{" "}
                  {rule && (
                    <Link
                      to={`/access/rules?${new URLSearchParams({ search: rule.principal })}`}
                      c="inherit"
                      underline="always"
                    >
                      Show the rules
                    </Link>
                  )}
                  {notes.map((note) => (
                    <Text key={note} inherit mt="xs">
                      {note}
                    </Text>
                  ))}
                </Notice>
              )}
            </Loaded>
          )}
        </Stack>
      </form>
    </Panel>
  );
}
