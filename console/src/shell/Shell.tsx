import {
  ActionIcon,
  Avatar,
  Box,
  Burger,
  Group,
  Kbd,
  Text,
  Tooltip,
  UnstyledButton,
  useMantineColorScheme,
} from "@mantine/core";
import { useDidUpdate, useDisclosure } from "@mantine/hooks";
import { spotlight } from "@mantine/spotlight";
import { useMutation, useQuery } from "@tanstack/react-query";
import { Braces, KeyRound, LogOut, Search, SunMoon } from "lucide-react";
import { useRef } from "react";
import { NavLink, Outlet, ScrollRestoration, useLocation } from "react-router";
import { api, unwrap } from "@/api/client";
import { ErrorNotice, Notice } from "@/components";
import { PREFIX } from "@/lib/deployment";
import { formatTime } from "@/lib/format";
import { HealthBadge } from "@/pages/overview/Health";
import { ChangeOwnPassword } from "@/session/ChangeOwnPassword";
import { roleOf, sessionQuery, useSession } from "@/session/session";
import { SECTIONS, useSectionKeys } from "./navigation";
import { Palette } from "./Palette";
import classes from "./Shell.module.css";

export function Shell() {
  const [menuOpen, menu] = useDisclosure();
  const { toggleColorScheme } = useMantineColorScheme();
  const main = useRef<HTMLElement>(null);
  useSectionKeys();
  useDidUpdate(() => {
    menu.close();
    // Keyboard users continue on the new page instead of in the navigation.
    if (!main.current?.contains(document.activeElement)) main.current?.focus({ preventScroll: true });
  }, [useLocation().pathname]);

  return (
    <div className={classes.shell}>
      <header className={classes.sidebar}>
        <a href="#main" className={classes.skip}>
          Skip to content
        </a>
        <Group gap={10} px={8} py={6}>
          <img src={`${PREFIX}/logo.svg`} alt="" width={28} height={28} />
          <Text fw={650} fz={17} lts="-0.02em" flex={1}>
            Malachi
          </Text>
          <Burger
            hiddenFrom="sm"
            size="sm"
            opened={menuOpen}
            onClick={menu.toggle}
            aria-label="Menu"
            aria-expanded={menuOpen}
          />
        </Group>
        <nav aria-label="Main" className={classes.menu} data-open={menuOpen}>
          <UnstyledButton className={classes.search} onClick={spotlight.open}>
            <Search size={16} /> Go to…{" "}
            <Kbd size="xs" ml="auto">
              Ctrl K
            </Kbd>
          </UnstyledButton>
          {SECTIONS.map(({ label, to, icon: Icon }) => (
            <NavLink key={to} to={to} className={classes.item}>
              <Icon size={17} /> {label}
            </NavLink>
          ))}
          <Box mt="auto" p={8}>
            <HealthBadge />
          </Box>
          <a href={`${PREFIX}/api/v1/openapi.json`} target="_blank" className={classes.item}>
            <Braces size={17} /> OpenAPI document
          </a>
          <UnstyledButton className={classes.item} onClick={toggleColorScheme}>
            <SunMoon size={17} /> Switch theme
          </UnstyledButton>
          <Account />
        </nav>
      </header>
      <main id="main" ref={main} tabIndex={-1} className={classes.main}>
        <Unreachable />
        <Outlet />
      </main>
      <Palette />
      {/* Every page that is opened by its address has the same key, and would start at another's position. */}
      <ScrollRestoration getKey={({ key, pathname }) => `${key} ${pathname}`} />
    </div>
  );
}

function Account() {
  const session = useSession();
  const [changingPassword, passwordDialog] = useDisclosure();
  const logout = useMutation({
    mutationFn: () => unwrap(api.POST("/api/v1/logout")),
    // Reloading leaves nothing of this session in memory.
    onSuccess: () => location.assign(`${PREFIX}/`),
  });
  return (
    <>
      {changingPassword && <ChangeOwnPassword onClose={passwordDialog.close} />}
      <ErrorNotice error={logout.error && "Could not log out"} />
      <Group gap={10} wrap="nowrap" className={classes.account}>
        <Avatar name={session.username} color="malachite" size={32} aria-hidden />
        <Box flex={1} miw={0}>
          <Text size="sm" fw={500} truncate>
            {session.username}
          </Text>
          <Text size="xs" c="dimmed">
            Role: {roleOf(session)}
          </Text>
        </Box>
        {session.has_password && (
          <Tooltip label="Change your password">
            <ActionIcon
              variant="subtle"
              color="gray"
              aria-label="Change your password"
              onClick={passwordDialog.open}
            >
              <KeyRound size={16} />
            </ActionIcon>
          </Tooltip>
        )}
        <Tooltip label="Log out">
          <ActionIcon variant="subtle" color="gray" aria-label="Log out" onClick={() => logout.mutate()}>
            <LogOut size={16} />
          </ActionIcon>
        </Tooltip>
      </Group>
    </>
  );
}

function Unreachable() {
  const { isError, dataUpdatedAt } = useQuery(sessionQuery);
  if (!isError) return null;
  return (
    <Box mb="md">
      <Notice tone="bad" role="alert" title="Cannot reach the broker">
        {location.host} last answered at {formatTime(dataUpdatedAt)}. The console keeps trying. In a cluster,
        every other node serves it too.
      </Notice>
    </Box>
  );
}
