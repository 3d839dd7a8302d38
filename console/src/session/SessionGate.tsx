import { Center, Loader } from "@mantine/core";
import { useQuery, useQueryClient } from "@tanstack/react-query";
import { useEffect, useState, type ReactNode } from "react";
import { LoginPage } from "./LoginPage";
import { SessionContext, sessionQuery } from "./session";

/** Shows the login form in place of any page, so that a shared link survives logging in. */
export function SessionGate({ children }: { children: ReactNode }) {
  const client = useQueryClient();
  const { data: session, isFetched } = useQuery(sessionQuery);
  const [lastUser, setLastUser] = useState<string>();
  if (session && session.username !== lastUser) setLastUser(session.username);

  useEffect(() => {
    // The next user must not see what this one loaded.
    if (session === null) client.removeQueries({ predicate: ({ queryKey }) => queryKey[0] !== "session" });
  }, [client, session]);

  if (session) return <SessionContext value={session}>{children}</SessionContext>;
  if (isFetched) return <LoginPage expiredUser={lastUser} />;
  return (
    <Center h="100vh">
      <Loader role="status" aria-label="Loading" />
    </Center>
  );
}
