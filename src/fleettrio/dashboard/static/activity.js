// The traffic charts, and the progress of pools and batches.

import { charts } from "./chart.js";
import { h, svg } from "./dom.js";
import { state } from "./state.js";
import { age, agentLink, count, name, problemText, shorten } from "./widgets.js";

const STAGES = ["answered", "delivered", "failed", "unknown", "cancelled", "running", "queued"];
const ROWS_SHOWN = 3;
const AGENTS_SHOWN = 8;

const isActive = ({ progress, is_open: isOpen }) => Boolean(progress.queued + progress.running || isOpen);

function list(nodes) {
  const shown = nodes.slice(0, AGENTS_SHOWN).map((node, index) => [index > 0 && ", ", node]);
  return [shown, nodes.length > AGENTS_SHOWN && ` and ${nodes.length - AGENTS_SHOWN} more`];
}

function progressBar(progress, total) {
  let x = 0;
  const parts = STAGES.filter((stage) => progress[stage]).map((stage) =>
    svg("rect", { class: stage, x: (x += progress[stage]) - progress[stage], width: progress[stage], height: 1 }));
  return svg("svg", { class: "bar", viewBox: `0 0 ${total} 1`, preserveAspectRatio: "none", "aria-hidden": "true" }, parts);
}

function row(kind, id, title, view, about) {
  const { progress } = view;
  const total = STAGES.reduce((sum, stage) => sum + progress[stage], 0);
  const finished = total - progress.queued - progress.running;
  const running = Object.entries(progress.running_on).map(([address, tasks]) => [agentLink(address), tasks > 1 && ` (${tasks})`]);
  return h("li", { "data-key": `${kind} ${id}`, [`data-${kind}`]: id },
    h("div", { class: "title" }, h("span", { class: "route" }, title),
      h("span", { class: "hint end" }, `${finished.toLocaleString("en")} of ${total.toLocaleString("en")} finished`)),
    progressBar(progress, total),
    h("div", { class: "stages" }, STAGES.filter((stage) => progress[stage]).map((stage) =>
      h("span", { class: `legend ${stage}`, "data-stage": stage, "data-count": progress[stage] },
        `${progress[stage].toLocaleString("en")} ${stage}`, stage === "running" && [" on ", list(running)]))),
    h("div", { class: "hint about" }, about, ` · ${isActive(view) ? `started ${age(progress.started_at)}` : `ended ${age(progress.updated_at)}`} ago`));
}

const poolRow = (pool) =>
  row("pool", pool.address, ["Pool ", name(pool.address)], pool,
    pool.members.length ? [`${count(pool.members.length, "member")}: `, list(pool.members.map((address) => agentLink(address)))] : "No members");

const batchRow = (batch) =>
  row("batch", batch.id, ["Batch to ", list(batch.to.map((address) => agentLink(address)))], batch,
    ["From ", agentLink(batch.from), batch.is_open && ", which may send more"]);

export function activity() {
  const { pools = [], batches = [], traffic, activity_error: problem } = state;
  const views = [...pools, ...batches].sort((a, b) => isActive(b) - isActive(a) || b.progress.started_at - a.progress.started_at);
  const [shown, more] = shorten(views, ROWS_SHOWN, "progress");
  return [
    h("div", { class: "heading", "data-key": "heading" }, h("h2", {}, "Activity"), problem && traffic && h("span", { class: "hint" }, "out of date")),
    problem && !state.fleet_error && h("div", { class: "card", "data-key": "problem" }, problemText(problem)),
    views.length > 0 && h("div", { class: "card", "data-key": "progress" },
      h("ul", { class: "progress" }, shown.map((view) => (view.members ? poolRow(view) : batchRow(view)))), more),
    traffic ? charts(traffic) : !problem && h("div", { class: "card charts", "data-key": "charts" }),
  ];
}
