// Checks the codec and the chunks of examples/node against the test vectors, and prints which ones they have read.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { EventEmitter } from "node:events";
import { readFileSync } from "node:fs";
import { inflateSync } from "node:zlib";
import { Chunks } from "../../examples/node/chunks.js";
import { DecodeError, decode, encode, NamedTuple, NDArray, Tuple } from "../../examples/node/codec.js";

const DTYPES = { Float32Array: "<f4", Float64Array: "<f8", Int32Array: "<i4", Uint8Array: "|u1" };

const sha256 = (bytes) => createHash("sha256").update(bytes).digest("hex");
const bodyOf = ({ body, body_zlib }) => (body_zlib ? inflateSync(Buffer.from(body_zlib, "base64")) : Buffer.from(body, "hex"));

/** Return a value in the notation of the vectors. */
function describe(value) {
  if (value instanceof NDArray) {
    const content = value.data.length > 1000 ? { sha256: sha256(value.data) } : { values: [...value.data] };
    return { $: "ndarray", dtype: DTYPES[value.data.constructor.name], shape: value.shape, ...content };
  }
  if (value instanceof Uint8Array) {
    return { $: "bytes", ...(value.length > 1000 ? { sha256: sha256(value) } : { hex: Buffer.from(value).toString("hex") }) };
  }
  if (value instanceof NamedTuple) return { $: "named tuple", class: value.name, items: value.fields.map(describe) };
  if (value instanceof Tuple) return { $: "tuple", items: Array.from(value, describe) };
  if (typeof value === "bigint") return { $: "int", text: String(value) };
  if (Array.isArray(value)) return value.map(describe);
  if (value instanceof Object) return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, describe(item)]));
  return value;
}

const { values, messages } = JSON.parse(readFileSync(process.argv[2], "utf8"));
const outcome = { identical: [], readable: [], messages: 0 };

for (const vector of values) {
  let value;
  try {
    value = decode(bodyOf(vector));
  } catch (error) {
    assert.ok(error instanceof DecodeError, error);
    continue;
  }
  assert.deepEqual(describe(value), vector.meaning?.$ === "scalar" ? vector.meaning.value : vector.meaning);
  outcome[encode(value).equals(bodyOf(vector)) ? "identical" : "readable"].push(vector.name);
}

const chunks = new Chunks(new EventEmitter());
for (const vector of messages) {
  const { headers } = vector;
  if (headers.kind === "chunk" && headers.transfer) chunks.add(headers, { content: bodyOf(vector) });
  if (!("meaning" in vector) || headers.question) continue;
  const body = headers.transfer ? (await chunks.take(headers)).body : bodyOf(vector);
  assert.deepEqual(describe(decode(body)), vector.meaning);
  outcome.messages++;
}
console.log(JSON.stringify(outcome));
