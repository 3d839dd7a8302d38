import type { Schema } from "@/api/client";
import { formatByteRate } from "@/lib/format";

export type Entity = Schema<"Quota">["entity"];

export const RATES = [
  { name: "producer_byte_rate", label: "Produced bytes", hint: "Such as 500kB or 10MiB" },
  { name: "consumer_byte_rate", label: "Consumed bytes", hint: "Such as 500kB or 10MiB" },
  {
    name: "request_percentage",
    label: "Request time",
    hint: "In percent of a thread. Slows a flood of small requests, except over HTTP",
  },
  { name: "controller_mutation_rate", label: "Partition changes", hint: "Partitions created or deleted" },
  { name: "connection_creation_rate", label: "New connections", hint: "To the native and Kafka ports" },
];

export const ENTITY_TYPES = { user: "user", "client-id": "client id", ip: "address" };

const UNITS = new Map(
  Object.entries({ "": 1, k: 1e3, m: 1e6, g: 1e9, ki: 2 ** 10, mi: 2 ** 20, gi: 2 ** 30 }),
);

/** Null for an empty field, which removes the quota, and undefined for an invalid one. */
export function parseRate(name: string, text: string): number | null | undefined {
  if (!text.trim()) return null;
  const size = /^(\d+(?:\.\d+)?) ?([kmg]i?)?b?$/.exec(text.trim().toLowerCase());
  const rate = name.endsWith("_byte_rate")
    ? Math.round(Number(size?.[1]) * (UNITS.get(size?.[2] ?? "") ?? NaN))
    : Number(text);
  return rate > 0 && Number.isFinite(rate) ? rate : undefined;
}

export function formatQuota(name: string, rate: number | null | undefined): string {
  if (rate == null || name.endsWith("_byte_rate")) return formatByteRate(rate);
  return name === "request_percentage" ? `${rate}%` : `${rate}/s`;
}

/** Generated ids often differ only at their end. */
const SHOWN_AT_EACH_END = 40;

/** A client chooses its id, which must neither fill a dialog nor reverse the text that follows it. */
function shorten(name: string): string {
  const visible = name.replace(/[\p{Cc}\p{Cf}]/gu, "�");
  if (visible.length <= 2 * SHOWN_AT_EACH_END) return visible;
  return `${visible.slice(0, SHOWN_AT_EACH_END)}…${visible.slice(-SHOWN_AT_EACH_END)}`;
}

/** "user “etl”, each client id" */
export function describeEntity(entity: Entity): string {
  return Object.entries(ENTITY_TYPES)
    .filter(([type]) => type in entity)
    .map(([type, noun]) =>
      entity[type] === null ? `each ${noun}` : `${noun} “${shorten(entity[type] ?? "")}”`,
    )
    .join(", ");
}

export function isSameEntity(a: Entity, b: Entity): boolean {
  return Object.keys(ENTITY_TYPES).every((type) => a[type] === b[type]);
}
