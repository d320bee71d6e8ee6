// Displays arbitrary keys and values so that nothing is hidden: invisible characters, and those that change the
// writing direction, become visible escapes.

import { h } from "./dom.js";

export const SHOWN_MAX = 65536; // the most characters of a value that are shown; in hex, a quarter as many bytes
const HEX_BYTES_MAX = SHOWN_MAX / 4;
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Cs}\p{Z}]/u;
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

const bytesOf = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));

/** Return the bytes of the value in a row of a scan or a history. */
export const valueOf = (row) => (row.value === undefined ? bytesOf(row.value_base64) : new TextEncoder().encode(row.value));

/** Decode `bytes` as UTF-8, or return null if they are invalid. */
export function textOf(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}

/**
 * Return an element with the escaped text, isolated from the surrounding text direction. Characters in `kept` are not
 * escaped. By default, those are the spaces, except for one at either end.
 */
export function plain(text, kept = null) {
  const [parts, characters] = [[""], [...text]];
  for (const [index, character] of characters.entries()) {
    const isInside = index > 0 && index < characters.length - 1;
    const isEscape = INVISIBLE.test(character) && !(kept ?? (isInside ? " " : "")).includes(character);
    if (isEscape !== (parts.length % 2 === 0)) parts.push("");
    parts[parts.length - 1] += isEscape ? `\\u{${character.codePointAt(0).toString(16)}}` : character;
  }
  return h("bdi", {}, ...parts.map((part, index) => (index % 2 ? h("span", { class: "escape" }, part) : part)));
}

/** Return an element with a key, which is either the text `key` or the base64 `bytes`. */
export const nameOf = ({ key, bytes }) => (bytes ? h("bdi", { class: "escape" }, hexDigits(bytesOf(bytes))) : plain(key));

/** Return a one-line preview of a value for the key list. */
export function preview({ value, value_base64: base64 }) {
  if (value !== undefined) return plain(value.length > 200 ? `${beginning(value, 200)}…` : value);
  return h("bdi", { class: "escape" }, hexDigits(bytesOf(base64.slice(0, 80))) + (base64.length > 80 ? " …" : ""));
}

/** Convert an element of a collection, which is a string or {base64}, to a row. */
export const asRow = (element) => (typeof element === "string" ? { value: element } : { value_base64: element.base64 });

export const previewOf = (element) => (element === "" ? h("i", {}, "empty") : preview(asRow(element)));

/** Return the formats that fit a value, the best first, as functions that return [text, whether it is truncated]. */
export function representations(bytes) {
  const text = textOf(bytes);
  const hex = { name: "Hex", read: () => [hexDump(bytes.subarray(0, HEX_BYTES_MAX)), bytes.length > HEX_BYTES_MAX] };
  if (text === null) return [hex];
  const plainText = { name: "Text", read: () => cut(text) };
  if (isDocument(text)) return [{ name: "JSON", read: () => cut(indented(text, SHOWN_MAX + 1)) }, plainText, hex];
  return /[^\P{Cc}\t\n\r]/u.test(text) ? [hex, plainText] : [plainText, hex];
}

const beginning = (text, length) => text.slice(0, length).replace(/\p{Cs}$/u, ""); // without half a character
const cut = (text) => [beginning(text, SHOWN_MAX), text.length > SHOWN_MAX];

function isDocument(text) {
  if (!/^\s*[[{]/.test(text)) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Indent JSON without parsing it, so that no number loses digits. Stops after about `length` characters. */
export function indented(json, length = Infinity) {
  let depth = 0;
  let before = "";
  let out = "";
  for (const [token] of json.matchAll(/"(?:[^"\\]+|\\.)*"|[[\]{}:,]|[^\s[\]{}:,"]+/g)) {
    const ends = token === "}" || token === "]";
    if (ends) depth -= 1;
    const isEmpty = ends && (before === "{" || before === "[");
    if ((ends && !isEmpty) || (!ends && (before === "{" || before === "[" || before === ","))) out += `\n${"  ".repeat(Math.min(depth, 100))}`;
    out += token === ":" ? ": " : token;
    if (token === "{" || token === "[") depth += 1;
    before = token;
    if (out.length > length) break;
  }
  return out;
}

const hexDigits = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

function hexDump(bytes) {
  const lines = [];
  for (let start = 0; start < bytes.length; start += 8) {
    const row = bytes.subarray(start, start + 8);
    const letters = Array.from(row, (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${start.toString(16).padStart(6, "0")}  ${hexDigits(row).padEnd(23)}  ${letters}`);
  }
  return lines.join("\n");
}
