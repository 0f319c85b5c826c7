// A RoleML actor with one role. docs/reference/protocol.md specifies the messages.
import { randomInt, randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { decode, encode, NamedTuple, Tuple } from "./codec.js";
import { CALL, Transport } from "./transport.js";

/** @import { Headers } from "./chunks.js" */
/** @typedef {Record<string, any>} Values */
/** @typedef {{actor: Actor, caller: string, args: Values, payloads: Values, signal: AbortSignal}} Request */
/** @typedef {Record<string, (request: Request) => unknown>} Handlers */
/** @typedef {{name: string, services?: Handlers, tasks?: Handlers, events?: string[]}} Role */
/** @typedef {{headers: Headers, body: Buffer | null, redelivered: boolean, acknowledge: () => void}} Incoming */
/** @typedef {{answer: "value" | "failure", body: Buffer}} Reply */

const MESSAGE = "roleml.core.role.types:Message";
/** The number of answered requests whose duplicates are recognised. */
const REMEMBERED = 10_000;
/** The timeout of a call. It also ends the wait for a callee that is lost. */
const CALL_MS = 60_000;
const RETRY_MS = 1000;
const LEAVE_MS = 5000;

/** An error that blames the caller. A Python caller gets a `CallerError`, and for others a `HandlerError`. */
export class CallerError extends Error {}
class ChannelNotFoundError extends Error {}

export class Actor {
  #transport;
  /** @type {Map<string, {reply: Promise<Reply>, cancellation: AbortController}>} by caller and id */
  #unanswered = new Map();
  /** @type {Set<string>} the requests whose replies the broker has stored */
  #answered = new Set();
  /** @type {Map<string, {callee: string, resolve: (reply: Incoming) => void, reject: (error: Error) => void}>} */
  #calls = new Map();
  /** @type {Set<Promise<void>>} */
  #serving = new Set();
  #isStopping = false;
  /** The number by which subscribers tell this process's events from those of an earlier one. */
  #stream = randomInt(1, 2 ** 16);
  /** @type {Record<string, number>} */
  #emitted;
  #counts = { executing: 0, handled: 0, failures: 0 };

  constructor(/** @type {string} */ url, /** @type {string} */ name, /** @type {Role} */ role) {
    const { services = {}, tasks = {}, events = [] } = role;
    const channels = { name: role.name, services: Object.keys(services), tasks: Object.keys(tasks), events };
    // Python callers replace each "_" in the name of a channel by "-".
    const wrong =
      [name, role.name].find((each) => !/^[\w-]{1,64}$/.test(each)) ??
      [...channels.services, ...channels.tasks, ...events].find((each) => !/^[A-Za-z0-9-]{1,64}$/.test(each));
    if (wrong !== undefined) throw new Error(`'${wrong}' is not a valid name; use letters, digits and '-'`);
    this.name = name;
    this.role = role;
    this.address = `${name}/${role.name}`;
    this.#emitted = Object.fromEntries(events.map((event) => [event, 0]));
    this.#transport = new Transport(url, name, channels);
    this.#transport.on("message", (message) => this.#receive(message));
    this.#transport.on("returned", ({ id, to, channel }) => {
      this.#calls.get(id)?.reject(new Error(`${to} is offline, or has no service ${channel}`));
    });
  }

  start() {
    return this.#transport.start();
  }

  /** Let the running handlers finish within `timeoutMs`, and disconnect. The next process gets the other tasks. */
  async stop(timeoutMs = 8000) {
    this.#isStopping = true;
    await Promise.race([Promise.all(this.#serving), sleep(timeoutMs, null, { ref: false })]);
    // A broker with a memory alarm confirms nothing. Without the goodbye, the last will tells the others.
    const leaving = this.#transport.stop().catch((error) => this.#warn("the stop", error));
    await Promise.race([leaving, sleep(LEAVE_MS, null, { ref: false })]);
  }

  /** Call a service of the role `target`, which is `actor/role`, and return its value. */
  async call(/** @type {string} */ target, /** @type {string} */ service, args = {}, payloads = {}) {
    if (!/^[\w-]+\/[\w-]+$/.test(target)) throw new TypeError(`the target '${target}' is not actor/role`);
    const [callee, role] = target.split("/");
    const headers = { kind: "service", id: randomUUID(), from: this.address, to: target, channel: service };
    const route = { exchange: CALL, key: `to.${callee}.${role}.service.${service}`, chunkKey: `to.${callee}.@process` };
    const body = encode(new NamedTuple(MESSAGE, [args, payloads]));
    const signal = AbortSignal.timeout(CALL_MS); // a call that has timed out is not sent after an outage
    let timer;
    try {
      /** @type {Incoming} */
      const reply = await new Promise((resolve, reject) => {
        this.#calls.set(headers.id, { callee, resolve, reject });
        timer = setTimeout(reject, CALL_MS, new Error(`${target}.${service} has not answered in ${CALL_MS} ms`));
        this.#transport.send(route, headers, body, { mandatory: true, expiration: CALL_MS, signal }).catch(reject);
      });
      const content = contentOf(reply);
      if (reply.headers.answer === "value") return content;
      const [, text, remoteType, remoteTraceback] = content;
      throw Object.assign(new Error(text), { remoteType, remoteTraceback });
    } finally {
      clearTimeout(timer);
      this.#calls.delete(headers.id);
    }
  }

  /** Emit an event. An outage may lose it, which its subscribers notice. */
  async emit(/** @type {string} */ event, args = {}, payloads = {}) {
    if (!Object.hasOwn(this.#emitted, event)) throw new Error(`${this.address} has no event ${event}`);
    const body = encode(new NamedTuple(MESSAGE, [args, payloads]));
    const headers = {
      kind: "event",
      id: "",
      from: this.address,
      to: "/",
      channel: event,
      sequence: ++this.#emitted[event],
    };
    // This stamp passes all filters of the broker. Subscribers then test their conditions themselves.
    const route = { exchange: this.#transport.eventExchange(event), key: "", headers: { "a.": "1" } };
    await this.#transport.send(route, headers, body).catch((error) => this.#warn(`the event ${event}`, error));
  }

  #receive(/** @type {Incoming} */ message) {
    const { headers } = message;
    const isTask = headers.kind === "task" && !headers.question;
    if (isTask && this.#isStopping) return; // it stays in its queue
    if (!isTask) message.acknowledge(); // only a task may run again in the next process
    if (headers.kind === "result") {
      const call = this.#calls.get(headers.id);
      if (call?.callee === actorOf(headers.from)) call.resolve(message);
    } else if (headers.kind === "cancel") {
      this.#unanswered.get(keyOf(headers))?.cancellation.abort();
    } else if (headers.question) {
      this.#tellOutcomes(message);
    } else if (headers.id && ["service", "task", "control"].includes(headers.kind)) {
      const serving = this.#serve(message).finally(() => this.#serving.delete(serving));
      this.#serving.add(serving);
    }
  }

  /** Run a request unless it has run before, and answer it. A task is acknowledged after its result. */
  async #serve(/** @type {Incoming} */ request) {
    const key = keyOf(request.headers);
    if (!this.#answered.has(key)) {
      const cancellation = new AbortController();
      const work = this.#unanswered.get(key) ?? { cancellation, reply: this.#run(request, cancellation.signal) };
      this.#unanswered.set(key, work);
      // After an outage, the broker redelivers a task, and the caller of a service asks for its outcome.
      while (!(await this.#answer(request.headers, "result", await work.reply))) await sleep(RETRY_MS);
      this.#unanswered.delete(key);
      const [oldest] = this.#answered.add(key);
      if (this.#answered.size > REMEMBERED) this.#answered.delete(oldest);
    }
    if (request.headers.kind === "task") request.acknowledge();
  }

  /** @type {(request: Incoming, signal: AbortSignal) => Promise<Reply>} */
  async #run(request, signal) {
    const { kind, from, to, channel } = request.headers;
    try {
      if (kind === "control") return success(this.#control(request));
      if (kind === "service" && request.redelivered) throw new Error("its delivery was interrupted; it may have run");
      const handler = this.#findHandler(kind, to, channel);
      const content = contentOf(request);
      const [args, payloads] = content instanceof NamedTuple ? content.fields : content;
      // Until its task is accepted, the caller holds back its service calls, which could overtake it.
      if (kind === "task") this.#answer(request.headers, "accepted", success(null));
      return await this.#execute(handler, { actor: this, caller: from, args, payloads, signal });
    } catch (error) {
      return failure(error, `${to}.${channel}`);
    }
  }

  async #execute(/** @type {Handlers[string]} */ handler, /** @type {Request} */ request) {
    this.#counts.executing++;
    try {
      const reply = success(await handler(request));
      this.#counts.handled++;
      return reply;
    } catch (error) {
      if (!request.signal.aborted) this.#counts.failures++;
      throw error;
    } finally {
      this.#counts.executing--;
    }
  }

  #findHandler(/** @type {string} */ kind, /** @type {string} */ target, /** @type {string} */ channel) {
    const handlers = (kind === "task" ? this.role.tasks : this.role.services) ?? {};
    if (target === this.address && Object.hasOwn(handlers, channel)) return handlers[channel];
    throw new ChannelNotFoundError(`${target} has no ${kind} named '${channel}'`);
  }

  /** Answer a request to the actor itself. */
  #control(/** @type {Incoming} */ request) {
    const { to, channel } = request.headers;
    switch (channel) {
      case "in-service":
        return contentOf(request).includes(this.role.name) ? [this.role.name] : [];
      case "subscribe": {
        const [event] = contentOf(request);
        if (to === this.address && Object.hasOwn(this.#emitted, event)) return this.#emitted[event];
        throw new ChannelNotFoundError(`${to} has no event named '${event}'`);
      }
      case "parameters": {
        const name = contentOf(request);
        this.#findHandler(Object.hasOwn(this.role.tasks ?? {}, name) ? "task" : "service", to, name);
        return null; // any names
      }
      case "explain": {
        const [kind, role, name] = contentOf(request);
        this.#findHandler(kind, `${this.name}/${role}`, name);
        throw new Error(`${name} has just become available; call again`);
      }
      case "report":
        return this.#report();
      default:
        throw new ChannelNotFoundError(`actor ${this.name} does not know how to '${channel}'`);
    }
  }

  /** Answer a caller that asks for the outcomes of its requests, with a line `id role` for each. */
  #tellOutcomes(/** @type {Incoming} */ question) {
    for (const line of String(question.body).split("\n").filter(Boolean)) {
      const [id, role] = line.split(" ");
      const headers = { ...question.headers, id, from: `${actorOf(question.headers.from)}/${role ?? ""}` };
      if (this.#unanswered.has(keyOf(headers))) {
        this.#serve({ ...question, headers });
      } else if (!this.#answered.has(keyOf(headers))) {
        const lost = new Error("the request was lost with the broker or with an earlier process");
        this.#answer(headers, "result", failure(lost, `${question.headers.to}.${question.headers.channel}`));
      }
    }
  }

  /** Send an answer. Return true when the broker has stored it, and false if that has failed. */
  async #answer(/** @type {Headers} */ request, /** @type {string} */ kind, /** @type {Reply} */ { answer, body }) {
    /** @type {Headers} */
    const headers = { kind, id: request.id, from: request.to, to: request.from, channel: request.channel, answer };
    if (request.kind === "control" && request.channel === "subscribe") headers.key = `${this.#stream} 0 0 0`;
    try {
      const route = { exchange: CALL, key: `to.${actorOf(request.from)}.@inbox` };
      await this.#transport.send(route, headers, body, { persistent: true });
      return true;
    } catch (error) {
      this.#warn(`an answer to ${request.from}`, error);
      return false;
    }
  }

  #warn(/** @type {string} */ what, /** @type {unknown} */ error) {
    console.warn(`${this.name}: the broker has not confirmed ${what}: ${error}`);
  }

  /** Describe this actor for `roleml status`. */
  #report() {
    const { services, tasks } = this.#transport.role;
    const role = {
      class: this.role.name,
      status: "READY",
      ...this.#counts,
      durations: {},
      services,
      tasks,
      events: this.#emitted,
    };
    return {
      actor: this.name,
      implementation: `Node.js ${process.versions.node}`,
      version: "1.0.0", // of the protocol
      host: hostname(),
      pid: process.pid,
      time: Date.now() / 1000,
      up_s: process.uptime(),
      roles: { [this.role.name]: role },
      sent: this.#transport.sent,
      waiting: this.#calls.size,
      // This actor does not record the rest.
      ...{ log_remote: false, relationships: {}, subscriptions: [], calls: [], waiting_for: [], links: {} },
      ...{ arriving: [], rejected: {}, redelivered: 0, last_failure: null },
    };
  }
}

function actorOf(/** @type {string} */ address) {
  return address.split("/")[0];
}

function keyOf(/** @type {Headers} */ request) {
  return `${actorOf(request.from)} ${request.id}`;
}

function contentOf(/** @type {Incoming} */ { body }) {
  if (!body) throw new Error("the chunks of its body are missing or damaged");
  return decode(body);
}

/** @type {(value: unknown) => Reply} */
function success(value) {
  return { answer: "value", body: encode(value) };
}

/** @type {(thrown: unknown, where: string) => Reply} */
function failure(thrown, where) {
  const error = thrown instanceof Error ? thrown : new Error(String(thrown));
  const type = error.constructor.name;
  let [kind, text] = ["failed", `${where} raised ${type}: ${error.message}`];
  if (error instanceof CallerError) [kind, text] = ["aborted", error.message];
  if (error instanceof ChannelNotFoundError) [kind, text] = ["refused", error.message];
  return { answer: "failure", body: encode(Tuple.of(kind, text, type, error.stack ?? "")) };
}
