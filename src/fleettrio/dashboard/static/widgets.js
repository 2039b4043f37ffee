// Formatting and small elements that the views share.

import { h } from "./dom.js";
import { state } from "./state.js";
import { OUTAGE_FIXES, WORDS, WORDS_BY_REASON } from "./states.js";

const TONES = {
  good: "up idle connected standalone injected drained answered done ready passed",
  busy: "working starting injecting offered bridged running checking",
  warn: "paused undecided repaired doubt gap loop away unknown outcome-unknown unconfirmed connecting suspect ended full resting disconnected retrying stalled unchecked",
  bad: "blocked failed expired down revoked refused-login kept-off stopped needs-login host-key broken refused check-failed left-out",
};

export function badge(value, label = value === "left" ? "shut down" : value) {
  const tone = Object.keys(TONES).find((name) => TONES[name].split(" ").includes(value)) ?? "";
  return h("span", { class: `badge ${tone}`, "data-value": value }, label);
}

/** A pull client is idle whether or not it is running. */
export const agentState = (agent, status = agent.status) => (agent.disconnected && status === "idle" ? "disconnected" : status);

const lookUp = (table, key, fallback) => (Object.hasOwn(table, key) ? table[key] : fallback);

/** The word for a message's state, as `fleettrio.states` defines it. */
export function stateWord(value, reason = "") {
  const word = lookUp(WORDS, value, value);
  return lookUp(lookUp(WORDS_BY_REASON, reason, {}), word, word);
}

/** The state of a message. A held one also shows the reason that the operator must release it. */
export function messageBadge({ state: value, reason, msg_id: id, gid }) {
  const isBlocked = lookUp(state.blocked ?? {}, id, []).some((recipient) => !gid || recipient === gid);
  if (isBlocked && ["injected", "drained"].includes(value)) return badge("blocked");
  const word = stateWord(value, reason);
  return word === "held" ? badge(reason, `held(${reason})`) : badge(value, word);
}

export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

export function size(bytes) {
  const power = Math.min(3, Math.floor(Math.log2(bytes || 1) / 10));
  return `${(bytes / 1024 ** power).toLocaleString("en", { maximumFractionDigits: 1 })}\u00a0${["B", "KiB", "MiB", "GiB"][power]}`;
}

export function age(since) {
  const seconds = Math.max(0, (state.now - since) / 1000);
  const [size, unit] = [[172_800, "d"], [7200, "h"], [120, "min"]].find(([limit]) => seconds >= limit) ?? [2, "s"];
  return `${Math.floor(seconds / (size / 2))}\u00a0${unit}`;
}

export function time(at) {
  const date = new Date(at);
  if (!at || Number.isNaN(date.getTime())) return "";
  const day = date.toDateString() === new Date(state.now).toDateString() ? {} : { month: "short", day: "numeric" };
  const options = { ...day, hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" };
  return h("time", { datetime: date.toISOString() }, date.toLocaleString([], options));
}

/** Untrusted text, isolated so that its writing direction cannot reorder its neighbours. */
export const name = (text) => h("bdi", {}, text);

export const code = (text) => h("code", {}, name(text));

export const agentUrl = (address) => `#/agent/${encodeURIComponent(address).replace("%40", "@")}`;

/** An address, as a link to the agent's page. Operators, groups and agents that no longer exist have no page. */
export const agentLink = (address, label = address) =>
  state.agents.some((agent) => agent.address === address && agent.name !== "human")
    ? h("a", { class: "agent", href: agentUrl(address) }, name(label))
    : name(label);

/** Whether an address is that of a daemon, which sends notices and takes no replies. */
export const isDaemon = (address) => address.startsWith("gateway@");

export const route = (message) => h("span", { class: "route" }, name(message.sender), " → ", name(message.recipient));

export const conversationUrl = (id) => `#/conversation/${encodeURIComponent(id)}`;

export const runUrl = (reference) => `#/run/${encodeURIComponent(reference).replace("%40", "@")}`;

/** A button that `actions.js` handles. `about` completes its accessible name. */
export const button = (label, action, target = "", about = "") =>
  h("button", {
    type: "button",
    "data-action": action,
    "data-target": target,
    "data-about": about,
    "aria-label": about && `${label} ${about}` || null,
    "aria-busy": state.busy.has(`${action} ${target}`) && "true",
  }, label);

export const linkButton = (label, href, about) => h("a", { class: "button", href, "aria-label": `${label} ${about}` }, label);

/** An agent's project and branch. */
export const place = ({ project, branch }) =>
  project && h("span", { class: "place", title: `${project} ${branch}` }, h("bdi", { class: "project" }, project), branch && [" ", h("code", {}, name(branch))]);

export const pauseButton = (isPaused, target, about) =>
  isPaused ? button("Resume", "resume", target, about) : button("Pause", "pause", target, about);

/** Return the first `limit` items unless the user has expanded the list, and the button that toggles that. */
export function shorten(items, limit, key) {
  if (items.length <= limit) return [items, null];
  const isExpanded = state.expanded.has(key);
  const toggle = button(isExpanded ? "Show fewer" : `Show all ${items.length.toLocaleString("en")}`, "toggle", key);
  return [isExpanded ? items : items.slice(0, limit), h("div", { class: "more" }, toggle)];
}

export const empty = (text) => h("p", { class: "empty" }, text);

/** Set the commands that the daemon puts in backticks as code. */
export const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));

export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Say why an agent is unavailable, until when, and what to do. It follows the agent's name. */
export function outageText({ reason, text, until }) {
  const fix = lookUp(OUTAGE_FIXES, reason, "");
  return [
    " is unavailable", until && [" until ", time(until)], " (", name(reason), ")", text && [": ", name(text)],
    h("div", { class: "hint" }, fix ? `${sentence(fix)}, then resume it on its host.` : "It is tried again automatically. To try now, resume it on its host."),
  ];
}

export const problemText = (problem) =>
  h("div", { class: "problem", "data-reason": problem.reason },
    h("strong", {}, withCode(sentence(problem.message))),
    problem.hint && h("div", { class: "hint" }, withCode(problem.hint)));
