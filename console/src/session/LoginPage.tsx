import { Button, Center, Paper, Stack, Text, TextInput, Title } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useDocumentTitle } from "@mantine/hooks";
import { useMutation, useQueryClient } from "@tanstack/react-query";
import { api, hasStatus, unwrap } from "@/api/client";
import { ErrorNotice, Notice } from "@/components";
import { PREFIX, SSO_URL } from "@/lib/deployment";
import { sessionQuery } from "./session";
import { SingleSignOn } from "./SingleSignOn";

async function logIn(body: { username: string; password: string }) {
  await unwrap(api.POST("/api/v1/login", { body }));
  try {
    return await unwrap(api.GET("/api/v1/me"));
  } catch (error) {
    if (hasStatus(error, 401)) {
      throw new Error(
        "The password is right, but the session was not kept. Allow cookies, use HTTPS if MALACHI_CONSOLE_URL does, and stay on one node.",
      );
    }
    if (!hasStatus(error, 403)) throw error;
    await api.POST("/api/v1/logout");
    throw new Error(
      "This user has no role. An administrator can assign one with `malachi user role NAME viewer`.",
    );
  }
}

export function LoginPage({ expiredUser }: { expiredUser?: string }) {
  useDocumentTitle("Log in · Malachi");
  const client = useQueryClient();
  const form = useForm({ initialValues: { username: expiredUser ?? "", password: "" } });
  const login = useMutation({
    mutationFn: logIn,
    gcTime: 0,
    onSuccess: (session) => client.setQueryData(sessionQuery.queryKey, session),
  });
  return (
    <Center
      component="main"
      mih="100vh"
      p="md"
      pb="12vh"
      bg="radial-gradient(70% 55% at 50% 0, var(--tone-good-bg), transparent)"
    >
      <Stack w={390} gap="lg">
        <Stack align="center" gap={2}>
          <img src={`${PREFIX}/logo.svg`} alt="" width={48} height={48} />
          <Title fz={24} lts="-0.02em" mt="sm">
            Log in to Malachi
          </Title>
          <Text size="sm" c="dimmed">
            {location.host}
          </Text>
        </Stack>
        <Paper
          component="form"
          withBorder
          shadow="xs"
          radius="lg"
          p="xl"
          onSubmit={form.onSubmit((values) => login.mutate(values))}
        >
          <Stack>
            {expiredUser && login.isIdle && (
              <Notice tone="info" role="status">
                Your session has ended. Log in to continue where you were.
              </Notice>
            )}
            <SingleSignOn />
            <TextInput
              label="Username"
              autoComplete="username"
              autoCapitalize="none"
              autoFocus={!expiredUser}
              required
              withAsterisk={false}
              {...form.getInputProps("username")}
            />
            <TextInput
              label="Password"
              type="password"
              autoComplete="current-password"
              autoFocus={!!expiredUser}
              required
              withAsterisk={false}
              {...form.getInputProps("password")}
            />
            <ErrorNotice error={login.error?.message} />
            <Button type="submit" variant={SSO_URL ? "default" : undefined} loading={login.isPending} mt={4}>
              Log in
            </Button>
          </Stack>
        </Paper>
        <Text size="xs" c="dimmed" ta="center">
          Use a broker user with a role or the admin permission.
        </Text>
      </Stack>
    </Center>
  );
}
