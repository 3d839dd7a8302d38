import { Box, Group, Skeleton, Stack, Title } from "@mantine/core";
import type { UseQueryResult } from "@tanstack/react-query";
import { useState, type ReactNode } from "react";
import { ErrorBoundary } from "react-error-boundary";
import { formatTime } from "@/lib/format";
import classes from "./components.module.css";
import { ErrorNotice, Message, Notice } from "./notices";

interface LoadedProps<Data> {
  query?: Pick<UseQueryResult<Data>, "data" | "error" | "dataUpdatedAt" | "errorUpdateCount"> & {
    refetch: () => unknown;
  };
  /** Returns what to show instead of the children, or false if there is data to show. */
  empty?: (data: Data) => ReactNode;
  /** A function needs a `query`, and is called once it has data. */
  children?: ReactNode | ((data: Data) => ReactNode);
}

interface Props<Data> extends LoadedProps<Data> {
  title?: string;
  description?: ReactNode;
  actions?: ReactNode;
  /** No padding around the content, for tables. */
  flush?: boolean;
}

/** A card that contains its own failures: neither a failed request nor a bug in it affects the page. */
export function Panel<Data>({ title, description, actions, flush, ...content }: Props<Data>) {
  return (
    <section className={classes.panel} aria-label={title}>
      {(title || actions) && (
        <Group justify="space-between" gap="xs" className={classes.panelHeader}>
          {title && (
            <Box flex="1 1 12rem">
              <Title order={2} fz={15}>
                {title}
              </Title>
              {description && (
                <Box fz={13} c="dimmed" mt={2}>
                  {description}
                </Box>
              )}
            </Box>
          )}
          {actions && <Group gap="xs">{actions}</Group>}
        </Group>
      )}
      <div className={flush ? classes.flush : classes.padded}>
        <ErrorBoundary
          resetKeys={[content.query?.data]}
          fallbackRender={({ error, resetErrorBoundary }) => (
            <ErrorNotice title="This panel could not be shown" error={error} onRetry={resetErrorBoundary} />
          )}
        >
          <Loaded {...content} />
        </ErrorBoundary>
      </div>
    </section>
  );
}

/** The loading, error, empty and stale states of a query, without the card. */
export function Loaded<Data>({ query, empty, children }: LoadedProps<Data>) {
  // A query without data clears its error at every poll, which would flash the skeleton.
  const [lastError, setLastError] = useState(query?.error);
  if (query?.error && query.error !== lastError) setLastError(query.error);

  if (!query) return typeof children === "function" ? null : children;
  const { data, error } = query;
  if (data === undefined) {
    if (lastError && query.errorUpdateCount > 0)
      return <ErrorNotice title="Could not load this" error={lastError} onRetry={query.refetch} />;
    return (
      <Stack role="status" aria-label="Loading" aria-busy gap="sm" className={classes.loading}>
        {["90%", "70%", "80%"].map((width) => (
          <Skeleton key={width} h={16} w={width} />
        ))}
      </Stack>
    );
  }
  return (
    <>
      {error && (
        <div className={classes.stale}>
          <Notice tone="warn">
            Not updated since {formatTime(query.dataUpdatedAt)}. <Message>{error.message}</Message>
          </Notice>
        </div>
      )}
      {empty?.(data) || (typeof children === "function" ? children(data) : children)}
    </>
  );
}
