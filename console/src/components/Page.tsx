import { Anchor, Box, Group, Stack, Title, type AnchorProps } from "@mantine/core";
import { useDocumentTitle } from "@mantine/hooks";
import { ChevronRight } from "lucide-react";
import { Fragment, type ReactNode } from "react";
import { NavLink, Link as RouterLink, type To } from "react-router";
import classes from "./components.module.css";

interface Props {
  title: string;
  /** The pages above this one, outermost first. */
  crumbs?: { label: string; to: string }[];
  description?: ReactNode;
  badge?: ReactNode;
  actions?: ReactNode;
  children: ReactNode;
}

/** The heading of a page, and its panels in a column. Also names the browser tab. */
export function Page({ title, crumbs, description, badge, actions, children }: Props) {
  useDocumentTitle(`${title} · Malachi`);
  return (
    <Stack>
      <Group justify="space-between" align="end">
        <Box miw={0}>
          {crumbs && (
            <Group component="nav" aria-label="Breadcrumbs" gap={4} c="dimmed">
              {crumbs.map(({ label, to }) => (
                <Fragment key={to}>
                  <Link to={to} c="dimmed">
                    {label}
                  </Link>
                  <ChevronRight size={13} />
                </Fragment>
              ))}
            </Group>
          )}
          <Group gap="sm">
            <Title fz={24} lts="-0.02em" miw={0}>
              {title}
            </Title>
            {badge}
          </Group>
          {description && (
            <Box c="dimmed" mt={2}>
              {description}
            </Box>
          )}
        </Box>
        {actions && <Group gap="xs">{actions}</Group>}
      </Group>
      {children}
    </Stack>
  );
}

/** A link within the console. Inside a sentence, add `underline="always"`. */
export function Link(props: AnchorProps & { to: To; title?: string; children: ReactNode }) {
  return <Anchor component={RouterLink} inherit fw={500} {...props} />;
}

/** Tabs that are links, so that each has an address. `end` matches the path exactly. */
export function TabLinks({ tabs }: { tabs: { label: string; to: string; end?: boolean }[] }) {
  return (
    <nav aria-label="Sections" className={classes.tabs}>
      {tabs.map(({ label, to, end }) => (
        <NavLink key={to} to={to} end={end}>
          {label}
        </NavLink>
      ))}
    </nav>
  );
}
