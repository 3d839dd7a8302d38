import { Button, Divider } from "@mantine/core";
import { useEffect, useState } from "react";
import { ErrorNotice } from "@/components";
import { PREFIX, SSO_URL } from "@/lib/deployment";

const FAILURES = new Map([
  ["no_role", "Your account has no role. Ask an administrator for one."],
  ["name_taken", "Another account already has your user name. Ask an administrator."],
  ["invalid_state", "The login took too long, or began in another tab or browser. Try again."],
  ["provider_refused", "The identity provider refused the login."],
  ["provider_unavailable", "The broker cannot reach the identity provider. Passwords still work."],
]);

/** The button that leaves for the identity provider, and why the last such login failed. */
export function SingleSignOn() {
  const [cause] = useState(() => /^#sso_error=([a-z_]{1,32})$/.exec(location.hash)?.[1]);
  useEffect(() => {
    if (cause) history.replaceState(history.state, "", location.pathname + location.search);
  }, [cause]);
  if (!SSO_URL) return null;
  const page = location.pathname.slice(PREFIX.length) + location.search;
  return (
    <>
      <ErrorNotice error={cause && (FAILURES.get(cause) ?? `Single sign-on failed: ${cause}.`)} />
      <Button component="a" href={`${SSO_URL}?${new URLSearchParams({ page })}`}>
        Continue with single sign-on
      </Button>
      <Divider label="or use a password" />
    </>
  );
}
