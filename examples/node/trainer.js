// A trainer for federated averaging: softmax regression by mini-batch SGD.
//
//     node trainer.js NAME SAMPLES.json
import { readFileSync } from "node:fs";
import { setImmediate } from "node:timers/promises";
import { Actor, CallerError } from "./actor.js";
import { NDArray } from "./codec.js";

/** @import { Request } from "./actor.js" */
/** @typedef {{x: number[], y: number}} Sample */

const BATCH_SIZE = 16;

/** Make one step of gradient descent in place, and return the batch's summed cross entropy before it. */
function step(
  /** @type {Float32Array} */ weights,
  /** @type {Float32Array} */ biases,
  /** @type {Sample[]} */ batch,
  /** @type {number} */ lr,
) {
  const classes = biases.length;
  const predictions = batch.map(({ x }) =>
    softmax(Array.from(biases, (bias, k) => x.reduce((sum, value, i) => sum + value * weights[i * classes + k], bias))),
  );
  let loss = 0;
  for (const [n, { x, y }] of batch.entries()) {
    loss -= Math.log(predictions[n][y]);
    for (let k = 0; k < classes; k++) {
      const change = (lr * (predictions[n][k] - Number(k === y))) / batch.length;
      biases[k] -= change;
      for (let i = 0; i < x.length; i++) weights[i * classes + k] -= change * x[i];
    }
  }
  return loss;
}

function softmax(/** @type {number[]} */ logits) {
  const largest = Math.max(...logits);
  const powers = logits.map((logit) => Math.exp(logit - largest));
  const sum = powers.reduce((a, b) => a + b);
  return powers.map((power) => power / sum);
}

/** Serve the task `train2`: train the server's model on the samples, and return it. */
async function train(/** @type {Sample[]} */ samples, /** @type {Request} */ { actor, args, payloads, signal }) {
  const { num_epochs: epochs = 1, lr = 0.2, update, rml_round: _round, ...others } = { ...args, ...payloads };
  const unknown = Object.keys(others);
  if (unknown.length > 0) throw new CallerError(`${actor.address} does only FedAvg, without ${unknown.join(", ")}`);
  const { weight_0: weights, bias_0: biases, ...layers } = update ?? {};
  const isFloat32 = [weights, biases].every((each) => each instanceof NDArray && each.data instanceof Float32Array);
  const fits = (/** @type {Sample} */ { x, y }) => x.length === weights.shape[0] && y < biases.data.length;
  if (!isFloat32 || Object.keys(layers).length > 0 || !samples.every(fits)) {
    throw new CallerError(`${actor.address} needs a float32 model of weight_0 and bias_0 that fits its samples`);
  }
  if (samples.length === 0) return { update: null, data_size: 0, metrics: {} };

  let loss = 0;
  for (let epoch = 0; epoch < epochs; epoch++) {
    loss = 0;
    for (let start = 0; start < samples.length; start += BATCH_SIZE) {
      loss += step(weights.data, biases.data, samples.slice(start, start + BATCH_SIZE), lr) / samples.length;
      await setImmediate(undefined, { signal }); // lets heartbeats pass, and ends a cancelled task
    }
  }
  await actor.emit("trained", { loss });
  return { update, data_size: samples.length, metrics: { loss } };
}

/** @type {(file: string) => Sample[]} */
function readSamples(file) {
  const problem = `${file} must be JSON of the form [{"x": [0.5, ...], "y": 3}, ...]`;
  let samples;
  try {
    samples = JSON.parse(readFileSync(file, "utf8"));
  } catch (error) {
    throw error instanceof SyntaxError ? new Error(problem) : error;
  }
  const isSample = (/** @type {any} */ each) =>
    Array.isArray(each?.x) && each.x.every(Number.isFinite) && Number.isInteger(each.y) && each.y >= 0;
  if (!Array.isArray(samples) || !samples.every(isSample)) throw new Error(problem);
  return samples;
}

const [name, file] = process.argv.slice(2);
const url = process.env.ROLEML_BROKER;
try {
  if (!file || !url) throw new Error("usage: ROLEML_BROKER=amqp://... node trainer.js NAME SAMPLES.json");
  const samples = readSamples(file);
  const actor = new Actor(url, name, {
    name: "trainer",
    tasks: { train2: (request) => train(samples, request) },
    events: ["trained"],
  });
  await actor.start();
  const stop = () => actor.stop().then(() => process.exit());
  process.once("SIGINT", stop).once("SIGTERM", stop);
  console.log(`${actor.address} is ready, with ${samples.length} samples`);
} catch (error) {
  console.error(error instanceof Error ? error.message : error);
  process.exitCode = 1;
}
