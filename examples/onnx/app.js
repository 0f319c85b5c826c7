// Follows a log, and predicts with a file from `roleml export`: node app.js MODEL.onnx LOG.csv
import assert from "node:assert";
import { createReadStream, existsSync, readFileSync, statSync } from "node:fs";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

process.env.ORT_DISABLE_TELEMETRY ??= "1"; // else ONNX Runtime sends reports to Microsoft
const { InferenceSession, Tensor } = await import("onnxruntime-node");
const [model, log] = process.argv.slice(2);
const read = async (part) => (await text(createReadStream(log, part))).split(/\r?\n/).map((line) => line.split(","));
const mean = (values) => values.reduce((sum, value) => sum + value, 0) / values.length; // NaN without any
let session, contract, loadedAt, printed;

for (; ; await sleep(500)) {
  if (!existsSync(model) || !existsSync(log)) continue;
  if (statSync(model).ctimeMs !== loadedAt) {
    loadedAt = statSync(model).ctimeMs;
    const bytes = readFileSync(model);
    session = await InferenceSession.create(bytes);
    contract = JSON.parse(bytes.subarray(bytes.lastIndexOf('{"format":'))); // the contract ends the file
  }
  const [names] = await read({ end: 9999 });
  const lines = (await read({ start: Math.max(statSync(log).size - 200_000, 0) })).slice(1, -1); // only whole ones
  const cell = (row, name) => row[names.indexOf(name)] ?? assert.fail(`${log} has no column ${name}`);
  const toRow = (cells) => ({ cells, step: Math.floor(Date.parse(`${cell(cells, contract.time_column)}Z`) / 1000 / contract.step) });
  const rows = lines.filter((cells) => cells.length === names.length).map(toRow).filter(({ step }) => step);
  const begin = rows.findLast((row, at) => !at || Math.abs(row.step - rows[at - 1].step) > contract.gap_steps);
  if (!begin || rows.at(-1).step - begin.step + 1 < contract.window) continue; // after a gap, wait for a whole window
  const steps = Array.from({ length: contract.window }, (_, age) => rows.at(-1).step - age).reverse();
  const groups = steps.map((step) => rows.filter((row) => row.step === step).map((row) => row.cells));
  const inputs = contract.inputs.map(({ name, valid: [low, high] = [], missing = [] }) => {
    const isValid = (value) => value >= (low ?? -Infinity) && value <= (high ?? Infinity) && !missing.includes(value);
    const means = groups.map((group) => mean(group.map((row) => parseFloat(cell(row, name))).filter(isValid)));
    return [name, new Tensor("float64", means, [1, contract.window])];
  });
  const outputs = Object.values(await session.run(Object.fromEntries(inputs))).map(({ data }) => data.join(" "));
  const answer = [new Date(steps.at(-1) * contract.step * 1000).toISOString(), contract.run, ...outputs].join(",");
  if (answer !== printed) console.log((printed = answer));
}
