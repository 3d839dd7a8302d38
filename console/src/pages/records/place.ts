export interface Place {
  partition: number;
  /** Text, because a number would round an offset above 2^53. */
  offset: string;
}

const OFFSET = String.raw`(\d{1,3}(?:,\d{3})+|\d+)(?![,.]?\d)`;
const NAMED_OFFSET = new RegExp(String.raw`\boffset[\s"=:]*${OFFSET}`, "i");
const NAMED_PARTITION = /\bpartition[\s"=:]*(?:[\w.-]+-)?(\d+)(?![\w-])/i;
const SHORT = new RegExp(String.raw`^(?:[\w.-]+-)?(\d+)\s*[:@ ]\s*${OFFSET}$`);

/** Reads "3:1842", "orders-3@1842", or a log line that has "partition 3" and "offset 1842". */
export function parsePlace(text: string): Place | undefined {
  const short = SHORT.exec(text.trim());
  const partition = short?.[1] ?? NAMED_PARTITION.exec(text)?.[1];
  const offset = short?.[2] ?? NAMED_OFFSET.exec(text)?.[1];
  return partition && offset
    ? { partition: Number(partition), offset: offset.replaceAll(",", "") }
    : undefined;
}
