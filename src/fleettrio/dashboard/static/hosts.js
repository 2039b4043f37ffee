// The hosts and their agents, each with its project, task and queue. Those that need the operator come first.

import { h } from "./dom.js";
import { pauseOf, state } from "./state.js";
import { age, agentLink, agentState, badge, button, conversationUrl, count, empty, name, pauseButton, place, shorten, withCode } from "./widgets.js";

const AGENTS_PER_HOST = 20;
const OLD_MS = 60_000;
const NORMAL = 4;

/** Show a pause only if the host concerned reports it. Otherwise this host merely holds the messages from there. */
const pauseBadge = (subject, pause) =>
  subject.paused ? badge("paused") : pause?.incoming_only && badge("held", "its messages are held here");

/** Lower is more urgent. Short-lived states do not count, so that rows do not move under the pointer. */
function rank(agent, queue) {
  if (agent.status === "blocked") return 0;
  if (agent.problem || agent.full || agent.resting || (queue && ["away", "unknown", "disconnected"].includes(agentState(agent)))) return 1;
  if (pauseOf("agent", agent.address)) return 2;
  return queue && state.now - queue.oldest_at > OLD_MS ? 3 : NORMAL;
}

const byUrgency = (a, b) =>
  a.rank - b.rank || (a.rank < NORMAL && (b.queue?.count ?? 0) - (a.queue?.count ?? 0)) || 0;

const workCell = (work) => [
  h("div", { class: "preview" }, place(work)),
  work.task && h("a", { class: "excerpt task", href: conversationUrl(work.task.trace_id), title: work.task.text }, name(work.task.text || "(no text)")),
];

function agentRow({ agent, work, queue, rank }) {
  const isOperator = agent.name === "human";
  const pause = pauseOf("agent", agent.address);
  const about = [isOperator ? "operator" : agent.role, agent.harness].filter(Boolean).join(" · ");
  return h("tr", { "data-key": agent.gid, "data-agent": agent.address, class: !queue && "unqueued" },
    h("th", { scope: "row" }, agentLink(agent.address, agent.name), about && h("div", { class: "hint" }, name(about))),
    h("td", { class: "state" },
      !isOperator && badge(agentState(agent), agent.unavailable?.reason), agent.resting && badge("resting"), pauseBadge(agent, pause), agent.full && badge("full"),
      !isOperator && agent.since > 0 && h("span", { class: "hint since" }, age(agent.since))),
    h("td", { class: "work" }, work && workCell(work)),
    h("td", { class: "number" }, h("div", { class: "depth" }, queue ? queue.count.toLocaleString("en") : "–"),
      queue && h("div", { class: `hint age${rank < NORMAL ? " old" : ""}`, title: "The age of the oldest message" }, age(queue.oldest_at))),
    h("td", {}, h("div", { class: "actions" },
      button("Send", "compose", agent.address, `to ${agent.address}`),
      pauseButton(pause, agent.address, agent.address))));
}

function hostCard({ host, rows }) {
  const pause = pauseOf("host", `@${host.host}`);
  const [shown, more] = shorten(rows, AGENTS_PER_HOST, `host ${host.host}`);
  const notes = [
    host.is_self && "this host",
    count(rows.filter((row) => row.agent.name !== "human").length, "agent"),
    host.status !== "up" && host.heard_at > 0 && `last seen ${age(host.heard_at)} ago`,
    state.places?.unanswered.includes(host.host) && "did not report its projects and tasks",
    host.bridge?.spooled > 0 && `${count(host.bridge.spooled, "parcel")} spooled`,
  ];
  const column = (label, attributes = {}) => h("th", { scope: "col", ...attributes }, label);
  return h("article", { class: "card", "data-key": host.host, "data-host": host.host },
    h("div", { class: "title" },
      h("h3", {}, name(host.host)), badge(host.status), pauseBadge(host, pause),
      host.link && badge(host.link, `ssh ${host.link}`),
      h("span", { class: "hint" }, notes.filter(Boolean).join(" · ")),
      h("div", { class: "actions" }, pauseButton(pause, `@${host.host}`, `host ${host.host}`))),
    host.link_problem && h("div", { class: "note hint" }, withCode(`${host.link_problem}; ${host.link_fix}`)),
    shown.length > 0 && h("table", { class: "agents" },
      h("thead", {}, h("tr", {},
        column("Agent"), column("State"), column("Project and task"),
        column(host.is_self ? "Queued" : "Pending", { class: "number", title: !host.is_self && "Sent from this host and not yet delivered" }),
        column("", { "aria-label": "Actions" }))),
      h("tbody", {}, shown.map(agentRow))),
    more);
}

export function hosts() {
  const queues = new Map(state.queues.map((queue) => [queue.gid, queue]));
  const places = new Map(state.places_error ? [] : state.places?.places.map((work) => [work.gid, work]));
  const words = state.filter.toLowerCase().split(/\s+/).filter(Boolean);
  const groups = new Map(state.hosts.map((host) => [host.host, { host, rows: [] }]));
  for (const agent of state.agents) {
    const work = places.get(agent.gid);
    const text = [agent.address, agent.role, agent.harness, agent.status, work?.project, work?.branch].join(" ").toLowerCase();
    const queue = queues.get(agent.gid);
    if (agent.name === "human" && (!queue || agent.host === state.daemon.host)) continue;
    if (words.every((word) => text.includes(word))) groups.get(agent.host)?.rows.push({ agent, work, queue, rank: rank(agent, queue) });
  }
  const shown = [...groups.values()].filter((group) => group.rows.length || !words.length);
  for (const group of shown) {
    group.rows.sort(byUrgency);
    const isTroubled = group.host.status === "unknown" || group.host.refuses_us || group.host.we_refuse;
    group.rank = Math.min(group.rows[0]?.rank ?? NORMAL, isTroubled ? 1 : NORMAL);
  }
  return shown.length ? shown.sort((a, b) => a.rank - b.rank || !a.rows.length - !b.rows.length).map(hostCard) : empty("No agent matches the filter.");
}
