// A role with a channel for each ability of the actor in examples/node.
import { once } from "node:events";
import { Actor, CallerError } from "../../examples/node/actor.js";

let runs = 0;

const handlers = {
  echo: ({ caller, args, payloads }) => ({ caller, args, payloads }),
  runs: () => runs,
  count: () => ++runs,
  blame() {
    throw new CallerError("the amount is negative");
  },
  crash() {
    throw new RangeError("out of luck");
  },
  unsendable: () => new Map(),
  relay: ({ actor, args, payloads }) => actor.call(args.target, args.service, {}, payloads),
  announce: ({ actor, args, payloads }) => actor.emit("news", args, payloads),
  // Waits for a line of input.
  async hold({ payloads, signal }) {
    console.log(`holding ${++runs}`);
    signal.addEventListener("abort", () => console.log("cancelled"));
    await once(process.stdin, "data", { signal });
    console.log("released");
    return payloads;
  },
};

const tasks = Object.fromEntries(Object.entries(handlers).map(([name, handler]) => [`${name}-task`, handler]));
const role = { name: "worker", services: handlers, tasks, events: ["news"] };
const actor = new Actor(process.env.ROLEML_BROKER, process.argv[2], role);
await actor.start();
process.once("SIGTERM", () => {
  actor.stop(60_000).then(() => process.exit());
  console.log("stopping");
});
console.log("ready");
