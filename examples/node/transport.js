// An actor's connection to RabbitMQ: its queues, its presence, and whole messages in both directions.
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { hostname } from "node:os";
import amqp from "amqplib";
import { Chunks, split } from "./chunks.js";
import { parseBrokerUrl } from "./url.js";

/** @import { Headers } from "./chunks.js" */
/** @typedef {{name: string, services: string[], tasks: string[], events: string[]}} Channels */

export const CALL = "rml.call";
const PRESENCE = "rml.presence";
const WEEK_S = 7 * 24 * 3600;
/** The broker requeues a message that is not acknowledged for 30 minutes, so the last will is renewed. */
const RENEW_WILL_MS = 300_000;
/** `actor/role`. The actor of a command such as `roleml status` has a name of the form `owner.@session`. */
const SENDER = /^(?<owner>[\w-]{1,64})(\.@[0-9a-f]{8})?\/[^/]*$/;

/**
 * Emits "message" with the `headers`, the `body` (null if it is lost), `redelivered` and `acknowledge()`.
 * Emits "returned" with the headers of an unroutable message.
 */
export class Transport extends EventEmitter {
  /** The id of this process, by which other actors tell a restart from a reconnection. */
  #boot = randomUUID().replaceAll("-", "");
  sent = { messages: 0, nbytes: 0 };
  /** @type {amqp.RecoveringChannelModel | undefined} */
  #connection;
  /** @type {{channel: amqp.ConfirmChannel, id: string} | null} */
  #session = null;
  #isStopping = false;

  constructor(/** @type {string} */ url, /** @type {string} */ name, /** @type {Channels} */ role) {
    super();
    this.setMaxListeners(0); // any number of senders may wait for a connection
    this.broker = parseBrokerUrl(url, name);
    this.name = name;
    this.role = role;
  }

  /** Connect, and reconnect after each outage. Only the first attempt throws. */
  async start() {
    const connectionName = `${this.name} (pid ${process.pid} on ${hostname()})`;
    const connecting = amqp.connect(this.broker.address, {
      ...this.broker.socket,
      noDelay: true,
      timeout: 10_000,
      clientProperties: { connection_name: connectionName, actor: this.name },
      recovery: {
        initialMaxRetries: 0,
        maxDelay: 2000,
        setup: (/** @type {amqp.ChannelModel} */ model) => this.#setUp(model),
      },
    });
    this.#connection = await connecting.catch((error) => {
      if (!error.message.includes("Expected ConnectionOpenOk")) throw error;
      throw new Error(`the vhost ${this.broker.address.vhost} does not exist, or this user may not use it`);
    });
    this.#connection.on("error", () => {}); // "reconnect-scheduled" follows, with the same error
    this.#connection.on("connect", () => console.warn(`${this.name} has reconnected`));
    this.#connection.on("reconnect-scheduled", ({ attempt, error }) => {
      if (attempt % 15 === 1) console.warn(`${this.name} is offline: ${error.message}`);
    });
  }

  /** Leave the broker. It keeps the unfinished tasks for the next process. */
  async stop() {
    this.#isStopping = true;
    try {
      if (!this.#session) return;
      const { channel, id } = this.#session;
      await channel.deleteQueue(`q.${this.name}.${this.role.name}.services`);
      await channel.deleteQueue(`q.${this.name}.@process.${id}`);
      for (const exchange of this.role.events.map((event) => this.eventExchange(event))) {
        await channel.deleteExchange(`${exchange}.where`);
        await channel.deleteExchange(exchange);
      }
      await this.#announce(channel, "down");
      await channel.deleteQueue(`q.${this.name}.@wills.${id}`);
    } finally {
      await this.#connection?.close();
    }
  }

  eventExchange(/** @type {string} */ event) {
    return `x.${this.name}.${this.role.name}.${event}`;
  }

  /**
   * Wait for a connection, and send a message. Throws unless the broker confirms it.
   * @param {{exchange: string, key: string, chunkKey?: string, headers?: Headers}} route
   * @param {Headers} headers
   * @param {Buffer} body
   * @param {amqp.Options.Publish & {signal?: AbortSignal}} options The signal ends the wait for a connection.
   */
  async send(route, headers, body, { signal, ...options } = {}) {
    while (!this.#session) await once(this, "connected", { signal });
    const { channel } = this.#session;
    this.sent.messages++;
    this.sent.nbytes += body.length;
    const { chunks, reference, rest } = split(body, this.name);
    const sent = chunks.map((chunk) => {
      const properties = { persistent: options.persistent, headers: { ...chunk.headers, ...route.headers } };
      return this.#publish(channel, route.exchange, route.chunkKey ?? route.key, chunk.content, properties);
    });
    const properties = { ...options, headers: { ...headers, ...reference, ...route.headers } };
    await Promise.all([...sent, this.#publish(channel, route.exchange, route.key, rest, properties)]);
  }

  /** @type {(...parameters: [amqp.ConfirmChannel, string, string, Buffer, amqp.Options.Publish]) => Promise<void>} */
  #publish(channel, exchange, key, body, options) {
    const properties = { ...options, userId: this.broker.address.username };
    return new Promise((resolve, reject) => {
      channel.publish(exchange, key, body, properties, (error) => (error ? reject(error) : resolve()));
    });
  }

  #announce(/** @type {amqp.ConfirmChannel} */ channel, /** @type {string} */ state) {
    const headers = { kind: "presence", actor: this.name, state, boot: this.#boot };
    return this.#publish(channel, PRESENCE, `${this.name}.${state}`, Buffer.alloc(0), { headers });
  }

  /** Declare and consume everything on a new connection. */
  async #setUp(/** @type {amqp.ChannelModel} */ model) {
    const { name, role } = this;
    const channel = await model.createConfirmChannel();
    const reconnect = () => this.#isStopping || model.close().catch(() => {}); // it may be closed already
    channel.on("error", (error) => console.warn(`${name}: ${error.message}`));
    channel.on("return", (message) => this.emit("returned", message.properties.headers));
    channel.on("cancel", reconnect); // an operator has deleted a queue
    channel.on("close", () => {
      this.#session = null;
      setImmediate(reconnect);
    });
    const chunks = new Chunks(channel);

    /** @type {(suffix: string, keys: string[], options: amqp.Options.AssertQueue) => Promise<void>} */
    const consume = async (suffix, keys, options) => {
      const { queue } = await channel.assertQueue(`q.${name}.${suffix}`, options);
      for (const key of keys) await channel.bindQueue(queue, CALL, `to.${name}.${key}`);
      const exclusive = suffix === "@inbox";
      await channel.consume(queue, this.#receiver(chunks), { consumerTag: `${name}:${suffix}`, exclusive });
    };

    // A provisioned user may not declare these exchanges, and finds them in place.
    for (const exchange of this.broker.isProvisioned ? [] : [CALL, PRESENCE])
      await channel.assertExchange(exchange, "topic");
    // The exclusive consumer of the inbox is the lock on the actor's name, so it comes before the last will.
    await consume("@inbox", ["@inbox"], queueOptions("@actor", "inbox", WEEK_S)).catch((error) => {
      if (!error.message.includes("in exclusive use")) throw error;
      throw new Error(`an actor named ${name} is already connected; stop it, or choose another name`);
    });
    for (const exchange of role.events.map((event) => this.eventExchange(event))) {
      await channel.assertExchange(exchange, "fanout");
      await channel.assertExchange(`${exchange}.where`, "headers");
      await channel.bindExchange(`${exchange}.where`, exchange, "");
    }
    const id = randomUUID().slice(0, 8);
    await this.#leaveWill(channel, id);
    await consume(`@process.${id}`, ["@process"], {
      ...queueOptions("@process", "process"),
      exclusive: true,
      durable: false,
    });
    const serviceKeys = role.services.map((service) => `${role.name}.service.${service}`);
    const taskKeys = role.tasks.map((task) => `${role.name}.task.${task}`);
    await consume(`${role.name}.services`, serviceKeys, queueOptions(role.name, "service", 600));
    await consume(`${role.name}.tasks`, taskKeys, queueOptions(role.name, "task", WEEK_S));
    await this.#announce(channel, this.#connection ? "back" : "ready");
    this.#session = { channel, id };
    this.emit("connected");
  }

  /** Hold a message without acknowledging it. If the connection breaks, it expires, and announces "lost". */
  async #leaveWill(/** @type {amqp.ConfirmChannel} */ channel, /** @type {string} */ connectionId) {
    const queue = `q.${this.name}.@wills.${connectionId}`;
    const key = `to.${this.name}.@wills.${connectionId}`;
    const expiring = { ...queueOptions("@process", "wills", 60), messageTtl: 0, deadLetterExchange: PRESENCE };
    await channel.assertQueue(queue, expiring);
    await channel.bindQueue(queue, CALL, key);
    /** @type {amqp.Message | null} */
    let held = null;
    const replace = (/** @type {amqp.Message | null} */ will) => {
      if (held && will) channel.ack(held);
      held = will;
    };
    await channel.consume(queue, replace, { consumerTag: "wills" });
    const headers = { kind: "presence", actor: this.name, state: "lost", boot: this.#boot };
    const options = { headers, CC: [`${this.name}.lost`], userId: this.broker.address.username };
    const write = () => channel.publish(CALL, key, Buffer.alloc(0), options);
    write();
    const timer = setInterval(write, RENEW_WILL_MS).unref();
    channel.on("close", () => clearInterval(timer));
  }

  /** Return the consumer of a queue. It emits the messages in order, each when its body is complete. */
  #receiver(/** @type {Chunks} */ chunks) {
    let earlier = Promise.resolve();
    return (/** @type {amqp.ConsumeMessage | null} */ delivery) => {
      if (!delivery) return;
      const headers = delivery.properties.headers ?? {};
      // A ping only has to reach the queue, and notes about chunks are optional.
      const isIgnored = headers.kind === "ping" || (headers.kind === "chunk" && !headers.transfer);
      const fault = isIgnored ? null : this.#findFault(headers, delivery);
      if (fault) console.warn(`${this.name} rejected a message: ${fault}`);
      if (fault || isIgnored) return chunks.acknowledge([delivery]);
      if (headers.kind === "chunk") return chunks.add(headers, delivery);
      earlier = earlier.then(async () => {
        const { body, held } = headers.transfer ? await chunks.take(headers) : { body: delivery.content, held: [] };
        const acknowledge = () => chunks.acknowledge([delivery, ...held]);
        this.emit("message", { headers, body, redelivered: delivery.fields.redelivered, acknowledge });
      });
    };
  }

  /** Return the reason to reject a message, if any. The broker vouches for its route and its `userId`. */
  #findFault(/** @type {Headers} */ headers, /** @type {amqp.ConsumeMessage} */ { fields, properties }) {
    const sender = typeof headers.from === "string" && SENDER.exec(headers.from);
    if (!sender) return "its header 'from' is not actor/role";
    const { userPrefix } = this.broker;
    if (userPrefix && properties.userId !== userPrefix + sender.groups?.owner) {
      return `broker user ${properties.userId} claims to be ${headers.from}`;
    }
    if (fields.exchange !== CALL || "x-death" in headers) return "it was redirected from another queue";
    const isChunk = headers.kind === "chunk";
    const texts = isChunk ? [] : ["kind", "id", "to", "channel"];
    const integers = [];
    if ("transfer" in headers) {
      texts.push("transfer");
      integers.push(...(isChunk ? ["index", "crc"] : ["size"]));
    }
    const wrongText = texts.find((name) => typeof headers[name] !== "string");
    if (wrongText) return `its header '${wrongText}' is not a string`;
    const wrongInteger = integers.find((name) => !Number.isInteger(headers[name]));
    if (wrongInteger) return `its header '${wrongInteger}' is not an integer`;
    if (isChunk) return null;
    const needsId = ["service", "task"].includes(headers.kind) && !headers.question;
    if (needsId && !headers.id) return "its header 'id' is empty";
    const isOurs = headers.to.startsWith(`${this.name}/`) && fields.routingKey.startsWith(`to.${this.name}.`);
    return isOurs ? null : `it was sent to ${headers.to}`;
  }
}

/** Return the options of a durable queue. The broker refuses to declare a queue again with other arguments. */
function queueOptions(/** @type {string} */ role, /** @type {string} */ kind, expiresS = 0) {
  const shown = { "x-rml-role": role, "x-rml-kind": kind, "x-rml-version": 3 };
  return { expires: 1000 * expiresS || undefined, arguments: { ...shown, "x-queue-type": "classic" } };
}
