import { Box, Button, Code, Stack, Text, ThemeIcon } from "@mantine/core";
import { CircleAlert, CircleCheck, Inbox, Info, TriangleAlert, type LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import { ApiError } from "@/api/client";
import { sentence } from "@/lib/format";
import classes from "./components.module.css";
import type { Tone } from "./figures";

const ICONS = { good: CircleCheck, warn: TriangleAlert, bad: CircleAlert, info: Info, neutral: Info };

interface NoticeProps {
  tone: Tone;
  title?: ReactNode;
  action?: ReactNode;
  role?: "alert" | "status";
  children?: ReactNode;
}

export function Notice({ tone, title, action, role, children }: NoticeProps) {
  const Icon = ICONS[tone];
  return (
    <Box className={classes.notice} bg={`var(--tone-${tone}-bg)`} role={role}>
      <Icon size={18} color={`var(--tone-${tone})`} />
      <Box flex={1} miw={0}>
        {title && (
          <Box fw={600} c={`var(--tone-${tone})`}>
            {title}
          </Box>
        )}
        {children}
      </Box>
      {action}
    </Box>
  );
}

/** A message of the broker as a sentence, with its `quoted commands` set as code. */
export function Message({ children }: { children: string }) {
  return sentence(children)
    .split(/`([^`]+)`/)
    .map((part, index) => (index % 2 ? <Code key={index}>{part}</Code> : part));
}

/** Shows nothing if there is no error. */
export function ErrorNotice({
  error,
  title,
  onRetry,
}: {
  error: unknown;
  title?: string;
  onRetry?: () => void;
}) {
  if (!error) return null;
  return (
    <Notice
      tone="bad"
      role="alert"
      title={title}
      action={
        onRetry && (
          <Button variant="default" size="xs" onClick={() => onRetry()}>
            Try again
          </Button>
        )
      }
    >
      <Message>{error instanceof Error ? error.message : String(error)}</Message>
      {error instanceof ApiError && (
        <Text size="xs" c="dimmed" ff="monospace">
          {error.reason}
        </Text>
      )}
    </Notice>
  );
}

interface EmptyProps {
  title: string;
  icon?: LucideIcon;
  action?: ReactNode;
  children?: ReactNode;
}

/** Says why there is nothing to show, and how to change that. */
export function Empty({ title, icon: Icon = Inbox, action, children }: EmptyProps) {
  return (
    <Stack align="center" ta="center" gap={6} py={40} px="md">
      <ThemeIcon variant="light" size={44} radius="xl" mb={6}>
        <Icon size={20} />
      </ThemeIcon>
      <Text fw={600}>{title}</Text>
      <Box c="dimmed" maw={480}>
        {children}
      </Box>
      {action && <Box mt="xs">{action}</Box>}
    </Stack>
  );
}
