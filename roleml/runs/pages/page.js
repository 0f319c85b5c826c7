"use strict";

// During the run, the page fetches itself, and replaces the parts that have changed.

const served = new Map(parts(document).map((part) => [part.id, part.innerHTML]));

function parts(root) {
  return [...root.querySelectorAll(".part")];
}

function replace(part, html) {
  const opened = [...part.querySelectorAll("details")].map((each) => each.open);
  part.innerHTML = html;
  part.querySelectorAll("details").forEach((each, i) => (each.open = opened[i] ?? each.open));
}

function isSelected(part) {
  if (part.contains(document.activeElement?.form ?? null)) return true; // somebody is typing a filter
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(part, true);
}

function take(next) {
  for (const part of parts(next)) {
    const here = document.getElementById(part.id);
    if (here === null) {
      document.querySelector("main").append(document.importNode(part, true));
    } else if (served.get(part.id) !== part.innerHTML && !isSelected(here)) {
      replace(here, part.innerHTML);
    } else {
      continue;
    }
    served.set(part.id, part.innerHTML);
  }
}

async function refresh() {
  const began = performance.now();
  try {
    const response = await fetch(location.pathname + document.body.dataset.live);
    if (!response.ok) throw new Error(`status ${response.status}`);
    const next = new DOMParser().parseFromString(await response.text(), "text/html");
    take(next);
    if (next.body.dataset.live === undefined) {
      delete document.body.dataset.live;
      return;
    }
  } catch (error) {
    delete document.body.dataset.live;
    document.querySelector(".state").textContent = "no longer connected to the run";
    return;
  }
  // a long run takes longer to draw, and must not be slowed down by that
  setTimeout(refresh, Math.min(4000, Math.max(1000, 10 * (performance.now() - began))));
}

if (document.body.dataset.live !== undefined) setTimeout(refresh, 1000);

// The values of a chart below the pointer.

function nearest(line, x) {
  const points = [...line.points];
  return points.reduce((best, point) => (Math.abs(point.x - x) < Math.abs(best.x - x) ? point : best));
}

function show(plot, event) {
  const box = plot.getBoundingClientRect();
  const [left, right, low, high] = plot.dataset.range.split(" ").map(Number);
  const found = [...plot.querySelectorAll("[data-name]")].map((line) => [
    line.dataset.name,
    nearest(line, (1000 * (event.clientX - box.left)) / box.width),
  ]);
  const [, { x }] = found[0];
  const values = found.map(([name, { y }]) => {
    const value = Number((low + (high - low) * (1 - y / 1000)).toPrecision(4));
    return found.length > 1 ? `${name} ${value}` : value;
  });
  const cursor = plot.querySelector(".cursor") ?? plot.appendChild(document.createElement("div"));
  cursor.className = "cursor";
  cursor.style.left = `${x / 10}%`;
  const tip = cursor.firstChild ?? cursor.appendChild(document.createElement("div"));
  tip.className = x > 500 ? "tip before" : "tip";
  tip.textContent = [`step ${Math.round(left + ((right - left) * x) / 1000)}`, ...values].join("\n");
}

document.addEventListener("pointermove", (event) => {
  const plot = event.target.closest?.(".plot");
  document.querySelectorAll(".cursor").forEach((each) => plot?.contains(each) || each.remove());
  if (plot) show(plot, event);
});
