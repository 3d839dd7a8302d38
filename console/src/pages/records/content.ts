// Turns the bytes of a record into text that is safe and faithful to show.
import type { Schema } from "@/api/client";

export type LogRecord = Schema<"JsonRecord">;

/** A key, a value or part of a header. If it is binary, each character of `data` is one byte. */
export interface Content {
  data: string;
  isBinary: boolean;
}

const text = (data = ""): Content => ({ data, isBinary: false });
const binary = (base64 = ""): Content => ({ data: atob(base64), isBinary: true });

export function keyOf({ key, key_base64 }: LogRecord): Content | null {
  return key_base64 != null ? binary(key_base64) : key != null ? text(key) : null;
}

export function valueOf({ value, value_base64 }: LogRecord): Content {
  return value_base64 != null ? binary(value_base64) : text(value ?? "");
}

export type Decoded = Schema<"Decoded"> | null | undefined;

/** The JSON that a schema has made of a key or value, if any. */
export function jsonOf(decoded: Decoded): Content | null {
  return decoded?.json != null ? text(decoded.json) : null;
}

const SCHEMA_TYPES: Record<string, string> = { avro: "Avro", protobuf: "Protobuf", json: "JSON" };

/** "Avro, schema 7" for a key or value that was decoded. */
export function describeSchema(decoded: Decoded): string | undefined {
  if (decoded?.json == null) return undefined;
  return `${SCHEMA_TYPES[decoded.schema_type ?? ""] ?? decoded.schema_type}, schema ${decoded.schema_id}`;
}

/** Names and values. A null value differs from an empty one. */
export function headersOf({ headers, headers_base64 }: LogRecord): [Content, Content | null][] {
  const content = headers_base64 ? binary : text;
  const pairs = headers_base64 ?? (Array.isArray(headers) ? headers : []);
  return pairs.map(([name, value]) => [content(name ?? ""), value == null ? null : content(value)]);
}

export function bytesOf({ data, isBinary }: Content): Uint8Array<ArrayBuffer> {
  return isBinary ? Uint8Array.from(data, (byte) => byte.charCodeAt(0)) : new TextEncoder().encode(data);
}

export function sizeOf(content: Content): number {
  return content.isBinary ? content.data.length : bytesOf(content).length;
}

/** Escapes what would be invisible or would reorder the text around it, and cuts after `max` characters. */
export function printable({ data, isBinary }: Content, max: number): string {
  const hidden = isBinary ? /[^ -~]|\\/g : /(?![\n\t])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
  const escaped = data.slice(0, max).replace(hidden, (character) => {
    const hex = (character.codePointAt(0) ?? 0).toString(16);
    return isBinary ? `\\x${hex.padStart(2, "0")}` : `\\u{${hex}}`;
  });
  return data.length > max ? `${escaped}…` : escaped;
}

export interface Token {
  text: string;
  kind?: "name" | "string" | "literal";
}

const INDENT_MAX = 32;

/**
 * Indents a JSON object or array, or returns null for anything else. It works on the source text, because
 * parsing would round 64-bit numbers, reorder names and drop repeated ones.
 */
export function formatJson(source: string): Token[] | null {
  try {
    if (!(JSON.parse(source) instanceof Object)) return null;
  } catch {
    return null;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  const parts = source.match(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|[^\s{}[\],:]+/g) ?? [];
  return parts.map((part, index): Token => {
    switch (part) {
      case "{":
      case "[":
        depth++;
        return { text: part + newline() };
      case "}":
      case "]":
        depth--;
        return { text: newline() + part };
      case ",":
        return { text: part + newline() };
      case ":":
        return { text: ": " };
      default: {
        const kind = parts[index + 1] === ":" ? "name" : part.startsWith('"') ? "string" : "literal";
        return { text: printable(text(part), Infinity), kind };
      }
    }
  });
}
