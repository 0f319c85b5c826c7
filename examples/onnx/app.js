// Follows a log, and predicts with a file from `roleml export`: node app.js MODEL.onnx LOG.csv
import { existsSync, readFileSync, statSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { readRows, stop } from "./log.js";

process.env.ORT_DISABLE_TELEMETRY ??= "1"; // else ONNX Runtime sends reports to Microsoft
const { InferenceSession, Tensor } = await import("onnxruntime-node");
const [model, log] = process.argv.slice(2);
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
  const stepMs = Math.round(contract.step * 1000) || stop(`${model} has no step; train with resample`);
  const spanMs = (contract.window + 1) * stepMs; // a window, and the unfinished step
  const rows = (await readRows(log, contract, spanMs)).map(({ time, cell }) => ({ cell, step: Math.floor(time / stepMs) }));
  const begin = rows.findLast((row, at) => !at || Math.abs(row.step - rows[at - 1].step) > contract.gap_steps);
  if (!begin) continue;
  // The newest step is unfinished, which misleads an anomaly model. Files of RoleML 1.3.0 lack the key.
  const wholeStepsOnly = contract.whole_steps_only ?? (contract.resample && "threshold" in contract);
  const last = rows.at(-1).step - (wholeStepsOnly ? 1 : 0);
  const steps = Array.from({ length: contract.window }, (_, age) => last - age).reverse();
  const groups = steps.map((step) => rows.filter((row) => row.step === step));
  if (steps[0] < begin.step || !groups.at(-1).length) continue; // no window spans a gap, or ends with an empty step
  const inputs = contract.inputs.map(({ name, valid: [low, high] = [], missing = [] }) => {
    const isValid = (value) => value >= (low ?? -Infinity) && value <= (high ?? Infinity) && !missing.includes(value);
    const means = groups.map((group) => mean(group.map((row) => parseFloat(row.cell(name))).filter(isFinite).filter(isValid)));
    return [name, new Tensor("float64", means, [1, contract.window])];
  });
  const outputs = Object.values(await session.run(Object.fromEntries(inputs))).map(({ data }) => data.join(" "));
  const answer = [new Date(last * stepMs).toISOString(), contract.run, ...outputs].join(",");
  if (answer !== printed) console.log((printed = answer));
}
