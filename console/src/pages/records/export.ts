// Collects the records of a query as the lines that `malachi produce --format json` reads.
import type { Schema } from "@/api/client";
import { formatBytes, plural } from "@/lib/format";

export const EXPORT_LIMITS = { records: 100_000, bytes: 64 * 1024 * 1024 };

export interface Exported {
  lines: string[];
  /** Why matching records may be missing. Empty if the export is complete. */
  omissions: string[];
  /** Records that were passed over because retention has deleted them. */
  expired: number;
}

/** `read` returns the JSON text of a page. If it fails, the export keeps what it has and says why it ends. */
export async function collect(
  read: (cursor: string | undefined, collected: number) => Promise<string>,
  limits = EXPORT_LIMITS,
): Promise<Exported> {
  const lines: string[] = [];
  const omissions = new Set<string>();
  const encoder = new TextEncoder();
  const cutAt = (limit: string) => ({
    lines,
    expired,
    omissions: [...omissions, `More records match, but an export is cut at ${limit}.`],
  });
  let bytes = 0;
  let expired = 0;
  let page: Schema<"RecordPage"> | undefined;
  try {
    do {
      // Keys and values are strings, but a timestamp is a 64-bit number that parsing would round. Neither pattern
      // can match inside a string, where quotes are escaped.
      const text = await read(page?.cursor, lines.length);
      page = JSON.parse(text.replace(/"timestamp":(\d+)/g, '"timestamp":"$1"')) as Schema<"RecordPage">;
      if (page.lost > 0 || page.lost_unknown)
        omissions.add("It passed over records that no replica has intact.");
      expired += page.expired;
      for (const record of page.records) {
        const line = `${JSON.stringify(record).replace(/"timestamp":"(\d+)"/, '"timestamp":$1')}\n`;
        bytes += encoder.encode(line).length;
        if (lines.length === limits.records) return cutAt(plural(limits.records, "record"));
        if (bytes > limits.bytes) return cutAt(formatBytes(limits.bytes));
        lines.push(line);
      }
    } while (page.more);
  } catch (error) {
    omissions.add(`It ended early. ${error instanceof Error ? error.message : String(error)}`);
  }
  return { lines, omissions: [...omissions], expired };
}
