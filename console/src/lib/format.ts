// Every formatter shows a dash for a value that is not known.

function formatter(format: (value: number) => string) {
  return (value: number | null | undefined) =>
    value == null || !Number.isFinite(value) ? "–" : format(value);
}

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** "1,234,567" */
export const formatCount = formatter(whole.format);

/** "1.23M" */
export const formatCompact = formatter((value) => compact.format(Math.round(value * 100) / 100));

/** "1.23K/s" */
export const formatRate = formatter((perSecond) => `${formatCompact(perSecond)}/s`);

/** "1.5 MiB" */
export const formatBytes = formatter((bytes) => {
  let value = Math.round(bytes);
  for (const unit of ["B", "KiB", "MiB", "GiB", "TiB"]) {
    if (value < 1024) return `${(value < 1000 ? short : whole).format(value)} ${unit}`;
    value /= 1024;
  }
  return `${short.format(value)} PiB`;
});

/** "1.5 MiB/s" */
export const formatByteRate = formatter((perSecond) => `${formatBytes(perSecond)}/s`);

/** "41.5%" */
export const formatPercent = formatter((fraction) => `${(fraction * 100).toFixed(1)}%`);

/** Formats milliseconds: "0.25 ms", "1.5 s", "3 h 20 min". */
export const formatDuration = formatter((ms) => {
  if (ms < 1000) return `${short.format(ms)} ms`;
  if (ms < 60_000) return `${short.format(ms / 1000)} s`;
  const pair = (count: number, ratio: number, large: string, small: string) => {
    const rest = Math.floor(count % ratio);
    return `${whole.format(Math.floor(count / ratio))} ${large}${rest ? ` ${rest} ${small}` : ""}`;
  };
  if (ms < 3_600_000) return pair(ms / 1000, 60, "min", "s");
  if (ms < 86_400_000) return pair(ms / 60_000, 60, "h", "min");
  return pair(ms / 3_600_000, 24, "d", "h");
});

// Swedish dates are in ISO 8601 order, which no reader mistakes for another.
const dateTime = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });

/** Formats Unix milliseconds in the browser's time zone: "2026-03-01 14:05:09". */
export const formatTime = formatter((ms) =>
  Number.isNaN(new Date(ms).getTime()) ? String(ms) : dateTime.format(ms),
);

/** Formats Unix milliseconds relative to now: "12 s ago". */
export const formatAgo = formatter((ms) => {
  const seconds = Math.floor((Date.now() - ms) / 1000);
  return seconds < 1 ? "just now" : `${formatDuration(seconds * 1000)} ago`;
});

/** "1 range", "2 ranges" */
export function plural(count: number, noun: string): string {
  return `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/** Turns a code such as `no_quorum` into "No quorum". */
export function humanize(code: string): string {
  return code.charAt(0).toUpperCase() + code.slice(1).replaceAll("_", " ");
}

/** Makes a sentence of a broker message. A leading identifier, such as a node name, keeps its case. */
export function sentence(text: string): string {
  return text.replace(/^[a-z](?=[a-z]* )/, (first) => first.toUpperCase()).replace(/[^.!?]$/, "$&.");
}
