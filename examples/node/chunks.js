// Large bodies, which travel in chunks ahead of their message.
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { crc32 } from "node:zlib";
import amqp from "amqplib";

/** @import { ConsumeMessage } from "amqplib" */
/** @typedef {Record<string, any>} Headers */
/** @typedef {{parts: Buffer[], bytes: number, held: ConsumeMessage[], timer: NodeJS.Timeout, isTaken?: true}} Transfer */

const CHUNK_BYTES = 128 << 10;
/** A body is dropped after this time without a chunk. */
const STALLED_MS = 120_000;

/** Return the chunks of a body, and the headers that its message has instead. A small body has neither. */
export function split(/** @type {Buffer} */ body, /** @type {string} */ sender) {
  if (body.length <= 2 * CHUNK_BYTES) return { chunks: [], reference: {}, rest: body };
  const transfer = randomUUID();
  const common = { kind: "chunk", from: `${sender}/`, transfer, total: body.length };
  const chunks = Array.from({ length: Math.ceil(body.length / CHUNK_BYTES) }, (_, index) => {
    const content = body.subarray(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES);
    return { headers: { ...common, index, crc: crc32(content) }, content };
  });
  return { chunks, reference: { transfer, size: body.length }, rest: Buffer.alloc(0) };
}

/** The chunks that one connection has received. The broker keeps them until their message is acknowledged. */
export class Chunks {
  /** @type {Map<string, Transfer>} */
  #transfers = new Map();
  #changes = new EventEmitter();

  constructor(/** @type {amqp.Channel} */ channel) {
    this.channel = channel;
    // A message that waits for chunks then waits for ever. The next connection gets it again.
    channel.on("close", () => {
      for (const { timer } of this.#transfers.values()) clearTimeout(timer);
    });
  }

  /** Acknowledge deliveries of this connection. If it is closed, the broker delivers them again. */
  acknowledge(/** @type {ConsumeMessage[]} */ deliveries) {
    try {
      for (const delivery of deliveries) this.channel.ack(delivery);
    } catch (error) {
      if (!(error instanceof amqp.IllegalOperationError)) throw error;
    }
  }

  /** Add a chunk. A duplicate or a damaged one is ignored, so that a damaged body never becomes complete. */
  add(/** @type {Headers} */ headers, /** @type {ConsumeMessage} */ delivery) {
    const transfer = this.#transfer(keyOf(headers));
    transfer.held.push(delivery);
    if (headers.index !== transfer.parts.length || headers.crc !== crc32(delivery.content)) return;
    transfer.parts.push(delivery.content);
    transfer.bytes += delivery.content.length;
    transfer.timer.refresh();
    this.#changes.emit(keyOf(headers));
  }

  /** Wait for the body that a message refers to. Return it, or null if it is lost, and its deliveries. */
  async take(/** @type {Headers} */ headers) {
    const key = keyOf(headers);
    const transfer = this.#transfer(key);
    // Only chunks in another queue can be late. A repeated message may come without any.
    const mayWait = (headers.kind === "service" || headers.kept) && !transfer.isTaken;
    while (mayWait && transfer.bytes < headers.size && this.#transfers.has(key)) await once(this.#changes, key);
    const body = transfer.bytes === headers.size ? Buffer.concat(transfer.parts) : null;
    Object.assign(transfer, { parts: [], bytes: 0, isTaken: true });
    return { body, held: transfer.held.splice(0) };
  }

  #transfer(/** @type {string} */ key) {
    let transfer = this.#transfers.get(key);
    if (!transfer) {
      const timer = setTimeout(() => this.#drop(key), STALLED_MS).unref();
      transfer = { parts: [], bytes: 0, held: [], timer };
      this.#transfers.set(key, transfer);
    }
    return transfer;
  }

  #drop(/** @type {string} */ key) {
    this.acknowledge(this.#transfer(key).held.splice(0));
    this.#transfers.delete(key);
    this.#changes.emit(key);
  }
}

function keyOf(/** @type {Headers} */ headers) {
  return `${headers.from.split("/")[0]} ${headers.transfer}`;
}
