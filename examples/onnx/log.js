// Reads the end of a CSV log that another program is still writing.
import { createReadStream, statSync } from "node:fs";
import { text } from "node:stream/consumers";

const TAIL_BYTES = 200_000;
const ISO_TIME = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(?:Z|UTC|([+-]\d\d):?(\d\d)?)?)?$/i;
const readLines = async (file, part) => (await text(createReadStream(file, part))).split(/\r?\n/);

export function stop(message) {
  console.error(message);
  process.exit(1);
}

/** Returns the milliseconds since 1970, or NaN. Date.parse alone would guess, and take a time without a zone as local. */
function parseTime(cell) {
  const [, day, clock = "00:00", offsetHours = "+00", offsetMinutes = "00"] = ISO_TIME.exec(cell) ?? [];
  const dayExists = new Date(day).toJSON()?.startsWith(day);
  return dayExists ? Date.parse(`${day}T${clock}${offsetHours}:${offsetMinutes}`) : NaN;
}

/** Returns at least the rows of the latest `spanMs`, each with its `time` and a function `cell` that takes a column's name. */
export async function readRows(file, contract, spanMs) {
  for (let bytes = TAIL_BYTES; ; bytes *= 2) {
    const start = Math.max(statSync(file).size - bytes, 0);
    const rows = await readRowsFrom(start, file, contract);
    if (start === 0 || rows.some(({ time }) => Math.abs(rows.at(-1).time - time) > spanMs)) return rows;
  }
}

async function readRowsFrom(start, file, contract) {
  const names = (await readLines(file, { end: 9999 }))[0].split(",");
  const tail = await readLines(file, { start });
  const lines = tail.slice(1, -1).filter(Boolean); // the first may lack its beginning, and the last its end
  const rows = lines.map((line) => {
    const cells = line.split(",");
    if (cells.length !== names.length) return { line, time: NaN };
    const cell = (name) => cells[names.indexOf(name)] ?? stop(`${file} has no column ${name}`);
    const written = cell(contract.time_column).trim();
    const time = parseTime(written);
    if (isNaN(time) && written && contract.bad_lines !== "skip") stopAtLine(file, line);
    return { line, time, cell };
  });
  // A power cut tears a line or two. More bad lines mean that the format has changed.
  const isBad = (row) => isNaN(row.time);
  const bad = rows.filter(isBad);
  if (bad.length > 3 && (bad.length > rows.length / 100 || rows.slice(-4).every(isBad))) stopAtLine(file, bad.at(-1).line);
  return rows.filter((row) => !isBad(row));
}

function stopAtLine(file, line) {
  stop(`cannot read the line "${line}" of ${file}; write a cell for each column, and a time such as 2026-01-01T06:39:00+01:00`);
}
