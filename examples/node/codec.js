// The bodies of messages: a frame with a MessagePack header, and the memory of each array.
import * as msgpack from "@msgpack/msgpack";

const MAGIC = Buffer.from("RMLb\x01\x00"); // with the version of the frame
const TAGS = { bytes: 2, tuple: 8, dataclass: 32, namedTuple: 33, namedTupleWithFields: 35, array: 64, scalar: 65 };
/** @type {Record<string, new (memory: ArrayBuffer) => any>} */
const DTYPES = {
  "<f4": Float32Array,
  "<f8": Float64Array,
  "<i4": Int32Array,
  "<i8": BigInt64Array,
  "|u1": Uint8Array,
};

export class DecodeError extends Error {}

/** A Python tuple. A plain array is a list. */
export class Tuple extends Array {}

/** A named tuple of Python, whose class has a `name` such as `module:Class`. */
export class NamedTuple {
  constructor(/** @type {string} */ name, /** @type {any[]} */ fields) {
    this.name = name;
    this.fields = fields;
  }
}

/** A NumPy array, with its values in C order. */
export class NDArray {
  /** @param {Float32Array | Float64Array | Int32Array | BigInt64Array | Uint8Array} data */
  constructor(data, shape = [data.length]) {
    this.data = data;
    this.shape = shape;
  }
}

/** Return the frame of a value. Whole numbers arrive in Python as `int`, even if they are written as 1.0. */
export function encode(/** @type {unknown} */ value) {
  /** @type {Uint8Array[]} */
  const buffers = [];
  const parts = [msgpack.encode(toWire(value, buffers), { useBigInt64: true }), ...buffers];
  const numbers = Buffer.alloc(4 + 8 * parts.length);
  numbers.writeUInt32LE(buffers.length);
  for (const [index, part] of parts.entries()) numbers.writeBigUInt64LE(BigInt(part.length), 4 + 8 * index);
  return Buffer.concat([MAGIC, numbers, ...parts]);
}

/** Return the value in a frame. Throws if the frame is damaged, or has a type that this file lacks. */
export function decode(/** @type {Buffer} */ frame) {
  if (!frame.subarray(0, MAGIC.length).equals(MAGIC)) throw new DecodeError("the body is not a frame of version 1");
  const count = 1 + frame.readUInt32LE(6);
  const parts = [];
  let end = 10 + 8 * count;
  for (let index = 0; index < count; index++) {
    const start = end;
    end += Number(frame.readBigUInt64LE(10 + 8 * index));
    parts.push(frame.subarray(start, end));
  }
  if (end !== frame.length) throw new DecodeError(`the frame announces ${end} bytes, but has ${frame.length}`);
  return fromWire(msgpack.decode(parts[0], { useBigInt64: true, mapKeyConverter: textKey }), parts.slice(1));
}

/** @type {(value: any, buffers: Uint8Array[]) => unknown} */
function toWire(value, buffers) {
  const convert = (/** @type {unknown} */ item) => toWire(item, buffers);
  if (value instanceof NDArray) {
    const { data, shape } = value;
    const dtype = Object.keys(DTYPES).find((name) => data instanceof DTYPES[name]);
    buffers.push(new Uint8Array(data.buffer, data.byteOffset, data.byteLength));
    return tagged(TAGS.array, [dtype, shape, buffers.length - 1]);
  }
  if (value instanceof NamedTuple) return tagged(TAGS.namedTuple, [value.name, ...value.fields.map(convert)]);
  if (value instanceof Tuple) return tagged(TAGS.tuple, value.map(convert));
  if (Array.isArray(value)) return value.map(convert);
  if (isPlainObject(value)) return mapValues(value, convert);
  // With `useBigInt64`, the encoder would write a number of more than 32 bits as a float.
  if (Number.isSafeInteger(value) && Math.abs(value) >= 2 ** 31) return BigInt(value);
  if (typeof value === "bigint" && (value < -(2n ** 63n) || value >= 2n ** 64n)) {
    throw new RangeError(`cannot send ${value}, which has more than 64 bits`);
  }
  if (value instanceof Uint8Array || !(value instanceof Object)) return value;
  throw new TypeError(`cannot send a ${value.constructor.name}; use plain objects, arrays and NDArray`);
}

/** @type {(form: any, buffers: Buffer[]) => any} */
function fromWire(form, buffers) {
  const convert = (/** @type {unknown} */ item) => fromWire(item, buffers);
  if (typeof form === "bigint" && Number.isSafeInteger(Number(form))) return Number(form);
  if (isPlainObject(form)) return mapValues(form, convert);
  if (!Array.isArray(form)) return form;
  if (!(form[0] instanceof msgpack.ExtData)) return form.map(convert);
  const [{ type: tag }, ...parts] = form;
  switch (tag) {
    case TAGS.bytes:
      return typeof parts[0] === "number" ? buffers[parts[0]] : parts[0];
    case TAGS.tuple:
      return Tuple.from(parts, convert);
    case TAGS.namedTuple:
      return new NamedTuple(parts[0], parts.slice(1).map(convert));
    case TAGS.namedTupleWithFields:
      return new NamedTuple(parts[0], parts.slice(2).map(convert));
    case TAGS.array:
      return new NDArray(typedArray(parts[0], buffers[parts[2]]), parts[1]);
    case TAGS.scalar:
      return convert(typedArray(parts[0], parts[1])[0]);
    case TAGS.dataclass: // after this very error, a server sends whole models instead of references to them
      throw new DecodeError(`${parts[0]} is not registered here`);
    default:
      throw new DecodeError(`this actor cannot read values with the type tag ${tag}`);
  }
}

function tagged(/** @type {number} */ tag, /** @type {unknown[]} */ parts) {
  return [new msgpack.ExtData(tag, new Uint8Array()), ...parts];
}

function typedArray(/** @type {string} */ dtype, /** @type {Uint8Array} */ memory) {
  if (!Object.hasOwn(DTYPES, dtype)) throw new DecodeError(`this actor cannot read the dtype ${dtype}`);
  return new DTYPES[dtype](new Uint8Array(memory).buffer); // a copy, since buffers in a frame are not aligned
}

function textKey(/** @type {unknown} */ key) {
  if (typeof key !== "string") throw new DecodeError(`this actor reads only strings as keys, and got ${key}`);
  return key;
}

function isPlainObject(/** @type {unknown} */ value) {
  return value instanceof Object && Object.getPrototypeOf(value) === Object.prototype;
}

function mapValues(/** @type {object} */ object, /** @type {(item: unknown) => unknown} */ convert) {
  return Object.fromEntries(Object.entries(object).map(([key, item]) => [key, convert(item)]));
}
