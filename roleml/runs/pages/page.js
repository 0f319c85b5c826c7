"use strict";

// The values of a chart below the pointer, or at a tap.

let pointed = null;

function nearest(line, x) {
  const distances = [...line.points].map((point) => Math.abs(point.x - x));
  const index = distances.indexOf(Math.min(...distances));
  const [step, value] = line.dataset.values.split(" ")[index].split(":");
  return { name: line.dataset.name, x: line.points[index].x, distance: distances[index], step, value };
}

function showValues() {
  document.querySelector(".cursor")?.remove();
  if (!pointed?.plot.isConnected) return;
  const { plot, clientX } = pointed;
  const box = plot.getBoundingClientRect();
  const pointerX = (1000 * (clientX - box.left)) / box.width;
  const found = [...plot.querySelectorAll("[data-name]")].map((line) => nearest(line, pointerX));
  const { x, step } = found.reduce((best, point) => (point.distance < best.distance ? point : best));
  const values = found.map((point) => {
    const name = found.length > 1 ? `${point.name} ` : "";
    return name + point.value + (point.step === step ? "" : ` (step ${point.step})`);
  });
  const cursor = plot.appendChild(document.createElement("div"));
  cursor.className = "cursor";
  cursor.style.left = `${x / 10}%`;
  const tip = cursor.appendChild(document.createElement("div"));
  tip.className = x > 500 ? "tip before" : "tip";
  const title = plot.classList.contains("means") ? `mean of step ${step}` : `step ${step}`;
  tip.textContent = [title, ...values].join("\n");
}

for (const type of ["pointerdown", "pointermove"]) {
  document.addEventListener(type, (event) => {
    const plot = event.target.closest?.(".plot");
    pointed = plot && { plot, clientX: event.clientX };
    showValues();
  });
}

// A live page fetches itself, and changes only the nodes that differ. So the reader keeps the focus, typed
// and selected text, scroll positions and opened rows. An element with such a state needs an id.

function patch(here, next) {
  if (here.isEqualNode(next)) return;
  if (here.nodeType !== Node.ELEMENT_NODE) {
    here.nodeValue = next.nodeValue;
    return;
  }
  for (const name of here.getAttributeNames()) {
    if (name !== "open" && !next.hasAttribute(name)) here.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (here.getAttribute(name) !== value) here.setAttribute(name, value);
  }
  patchChildren(here, next);
}

function patchChildren(here, next) {
  const unused = [...here.childNodes];
  for (const child of next.childNodes) {
    const fits = (old) => old.nodeName === child.nodeName && old.id === child.id;
    const index = (child.id ? unused : unused.slice(0, 1)).findIndex(fits);
    if (index < 0) {
      here.insertBefore(document.importNode(child, true), unused[0] ?? null);
    } else {
      for (const old of unused.splice(0, index)) old.remove();
      patch(unused.shift(), child);
    }
  }
  for (const old of unused) old.remove();
}

let updated = new Date();

async function refresh() {
  const began = performance.now();
  const body = document.body;
  try {
    const address = location.pathname + body.dataset.live;
    const response = await fetch(address, { signal: AbortSignal.timeout(30_000) });
    if (!response.ok) throw new Error(`status ${response.status}`);
    const next = new DOMParser().parseFromString(await response.text(), "text/html");
    patch(document.querySelector("main"), next.querySelector("main"));
    showValues();
    updated = new Date();
    delete body.dataset.outdated;
    if (next.body.dataset.live === undefined) {
      delete body.dataset.live;
      return;
    }
  } catch {
    body.dataset.outdated = `No longer connected. This page shows the state of ${updated.toLocaleString()}.`;
  }
  // a long run takes longer to draw, and must not be slowed down by that
  setTimeout(refresh, Math.min(4000, Math.max(1000, 10 * (performance.now() - began))));
}

if (document.body.dataset.live !== undefined) setTimeout(refresh, 1000);
