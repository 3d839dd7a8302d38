import { formatBytes, formatDuration } from "@/lib/format";

/** In a policy, null turns a setting off, and an absent one inherits the cluster default. */
export type Value = number | string | boolean | null;

interface Kind {
  format: (value: Value) => string;
  /** What a setting starts with when it is switched on. */
  initial: Value;
  off: Value;
  /** For numbers: the size of each unit, ascending from 1. */
  units?: Record<string, number>;
}

const AGE: Kind = {
  format: (ms) => (typeof ms === "number" ? formatDuration(ms) : "No limit"),
  initial: 7 * 86_400_000,
  off: null,
  units: { ms: 1, seconds: 1000, minutes: 60_000, hours: 3_600_000, days: 86_400_000 },
};
const SIZE: Kind = {
  format: (bytes) => (typeof bytes === "number" ? formatBytes(bytes) : "No limit"),
  initial: 2 ** 30,
  off: null,
  units: { bytes: 1, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 },
};
const TEXT: Kind = { format: (text) => String(text ?? "Off"), initial: "zone", off: null };
const SELECTOR: Kind = { ...TEXT, initial: "disk=ssd" };
const count = (unit: string, initial: number): Kind => ({ ...TEXT, initial, units: { [unit]: 1 } });
const SWITCH: Kind = { format: (on) => (on ? "On" : "Off"), initial: true, off: false };

export const SETTINGS = [
  {
    key: "retention.max_age_ms",
    label: "Maximum age",
    effect: "Deletes a segment this long after it was sealed",
    ...AGE,
  },
  {
    key: "retention.max_bytes",
    label: "Maximum size",
    effect: "Limits the sealed segments of each range",
    ...SIZE,
  },
  {
    key: "retention.max_topic_bytes",
    label: "Maximum topic size",
    effect: "Limits all ranges together",
    ...SIZE,
  },
  {
    key: "retention.read_max_age_ms",
    label: "Age limit once read",
    effect: "For segments that every group has committed",
    ...AGE,
  },
  {
    key: "retention.unread_max_age_ms",
    label: "Age limit while unread",
    effect: "For segments that some group has not read",
    ...AGE,
  },
  { key: "spread_by", label: "Spread replicas by", effect: "A node attribute, such as zone", ...TEXT },
  {
    key: "replication_factor",
    label: "Replication factor",
    effect: "Replicas of each segment",
    ...count("replicas", 3),
  },
  {
    key: "placement.require",
    label: "Required nodes",
    effect: "Only nodes that match this selector get replicas",
    ...SELECTOR,
  },
  {
    key: "placement.prefer",
    label: "Preferred nodes",
    effect: "Nodes that match this selector are used first",
    ...SELECTOR,
  },
  {
    key: "placement.min_domains",
    label: "Minimum domains",
    effect: "Failure domains that each segment spans",
    ...count("domains", 2),
  },
  {
    key: "placement.max_skew",
    label: "Maximum skew",
    effect: "Largest difference between two domains",
    ...count("replicas", 1),
  },
  {
    key: "placement.strict_domains",
    label: "Strict domains",
    effect: "Refuses writes that break a domain rule",
    ...SWITCH,
  },
  {
    key: "auto_split",
    label: "Automatic splits",
    effect: "Splits and merges ranges with their load, in elastic topics only",
    ...SWITCH,
  },
  {
    key: "tier",
    label: "Tiered storage",
    effect: "Uploads and backs up records, if the cluster has a location",
    ...SWITCH,
  },
  {
    key: "retention.local_max_age_ms",
    label: "Local age limit",
    effect: "Older uploaded segments leave the disks",
    ...AGE,
  },
  {
    key: "retention.local_max_bytes",
    label: "Local size limit",
    effect: "Limits each range on the disks, once uploaded",
    ...SIZE,
  },
] as const;

export type Setting = (typeof SETTINGS)[number];
export type Overrides = Partial<Record<Setting["key"], Value>>;

/** "Maximum age: 7 d · Automatic splits: Off" */
export function describeOverrides(overrides: Overrides): string {
  const parts = SETTINGS.flatMap(({ key, label, format }) => {
    const value = overrides[key];
    return value === undefined ? [] : `${label}: ${format(value)}`;
  });
  return parts.join(" · ") || "The topic’s own limits and the cluster defaults";
}
