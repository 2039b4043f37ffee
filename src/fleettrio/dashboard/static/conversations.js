// The list of recent conversations, and the timeline of one conversation across hosts.

import { canReply } from "./attention.js";
import { h } from "./dom.js";
import { load, pauseOf, state } from "./state.js";
import { age, badge, button, conversationUrl, count, empty, messageBadge, name, pauseButton, problemText, route, shorten, stateWord, time } from "./widgets.js";

const MESSAGES_SHOWN = 50;
const AUTOMATIC_BYTES = 16_384;
const KINDS_WITH_TEXT = ["SEND", "REPLY", "ASK", "ANSWER", "BROADCAST", "COORD"];

export function conversations() {
  if (!state.conversations.length) return h("div", { class: "card" }, empty("This host has not sent or received a message yet."));
  return h("ul", { class: "card conversations" }, state.conversations.map((message) =>
    h("li", { "data-key": message.trace_id }, h("a", { class: "plain", href: conversationUrl(message.trace_id) },
      h("div", { class: "title" }, route(message), h("span", { class: "hint end" }, age(message.ts))),
      h("div", { class: "title" }, h("span", { class: "preview" }, name(message.preview)), messageBadge(message))))));
}

/** Group the records and journal entries of all hosts by message, keeping their causal order. */
function entriesOf({ messages, journal }) {
  const entries = new Map();
  const entry = (id) => entries.get(id) ?? entries.set(id, { id, records: [], steps: [] }).get(id);
  for (const record of messages) entry(record.msg_id).records.push(record);
  for (const step of journal) entry(step.msg_id).steps.push(step);
  return [...entries.values()];
}

function body(id, records) {
  const stored = records.find((record) => record.host === state.daemon.host);
  const { preview = "", size = 0 } = records.find((record) => record.preview) ?? {};
  const text = (content) => content && h("pre", { dir: "auto" }, content);
  if (!KINDS_WITH_TEXT.includes(records[0].kind)) return text(preview);
  if (!stored) return h("div", { class: "hint" }, "The text is stored on another host.");
  if (size > AUTOMATIC_BYTES && !state.expanded.has(id)) {
    return [text(preview), button(`Show all ${count(size, "byte")}`, "toggle", id)];
  }
  const full = load("body", id);
  const isCut = preview.endsWith("…");
  const note = full?.problem?.reason === "not-kept" ? isCut && h("div", { class: "hint" }, "This host did not keep the full text.") : full?.problem && problemText(full.problem);
  return [text(full?.text ?? preview), note];
}

/** The names and sizes of a message's attachments. Only this host's records list them. */
function attachments(records) {
  const { files, short } = records.find((record) => record.files?.length) ?? {};
  return files && h("div", { class: "hint attachments" },
    `Attached: ${files.map((file) => `${file.name} (${count(file.size, "byte")})`).join(", ")}. To save: `,
    h("code", {}, `fleettrio files ${short}`));
}

/** A journal entry's name and reason. The steps of a publish keep their names, and a receipt's reason is a state. */
const eventWords = ({ what, reason }) =>
  [["accepted", "written", "confirmed"].includes(what) ? what : stateWord(what, reason), what === "told" ? stateWord(reason) : reason];

/** The hosts that a message passed through. Each host's events are listed on request, or if there is nothing else. */
function stepList(id, steps, start, isOpen = state.expanded.has(`steps ${id}`)) {
  const offset = (ms) => (Math.abs(ms) < 10_000 ? `${ms}\u00a0ms` : `${Math.round(ms / 1000).toLocaleString("en")}\u00a0s`);
  const row = (step) => h("tr", {},
    h("td", { class: "number" }, offset(step.at - start)),
    h("th", { scope: "row" }, name(step.host)),
    h("td", {}, name([...eventWords(step), step.detail].filter(Boolean).join(" · "))));
  const hosts = [...new Set(steps.map((step) => step.host))];
  return steps.length > 0 && [
    h("button", { type: "button", class: "path", "data-action": "toggle", "data-target": `steps ${id}`, "aria-expanded": String(isOpen) },
      hosts.map((host) => h("span", { "data-host": host }, name(host))), count(steps.length, "event")),
    isOpen && h("table", { class: "steps" }, h("tbody", {}, steps.map(row))),
  ];
}

function entryItem({ id, records, steps }) {
  const attributes = { "data-key": id || "other", "data-message": id };
  if (!records.length) {
    return h("li", attributes, h("div", { class: "title" }, h("span", { class: "hint" }, id ? `Message ${id.slice(-8)}` : "Events"),
      h("span", { class: "hint end" }, time(steps[0].at))), stepList(id, steps, steps[0].at, true));
  }
  // The recipient's record is authoritative, but only the sender's knows about a reply, a pause or a broadcast's totals.
  const word = (one) => stateWord(one.state, one.reason);
  const isQueued = records.some((one) => one.direction === "in" && word(one) === "queued");
  const main = records.find((one) => one.is_head || one.answered_by || (isQueued && word(one) === "held")) ?? records.find((one) => one.direction === "in") ?? records[0];
  // While both agree on the state, the sender's text is that of `show`, and says what the recipient is doing.
  const { sentence } = records.find((one) => one.direction === "out" && one.gid === main.gid && word(one) === word(main)) ?? main;
  const mine = records.find((one) => one.direction === "in" && one.recipient === state.unread.owner);
  const isRepliable = mine && KINDS_WITH_TEXT.includes(mine.kind) && canReply(mine);
  const isUnread = isRepliable && mine.state === "waiting" && !mine.reason;
  return h("li", attributes,
    h("div", { class: "title" }, route(main), !["SEND", "REPLY"].includes(main.kind) && badge(main.kind.toLowerCase()),
      h("span", { class: "hint end" }, time(main.ts))),
    h("div", { class: "body" }, body(id, records), attachments(records)),
    h("div", { class: "title status" },
      isUnread ? badge("working", "unread") : [messageBadge(main), h("span", { class: "hint" }, name(sentence))],
      isRepliable && h("div", { class: "actions" },
        button("Reply", "compose-reply", id, `to ${mine.sender}`), isUnread && button("Mark read", "mark-read", id))),
    stepList(id, steps, main.ts));
}

export function timeline() {
  const { conversation, conversation_error: problem } = state;
  const id = conversation?.trace_id;
  const isLoop = state.loops.includes(id) || conversation?.messages.some((one) => one.reason === "loop" && one.state === "waiting");
  const isPaused = pauseOf("trace", id);
  const [newest, more] = shorten(conversation ? entriesOf(conversation).reverse() : [], MESSAGES_SHOWN, `trace ${id}`);
  const warning = (label, hosts) => hosts?.length > 0 && h("p", { class: "note" }, `${label} ${hosts.join(", ")}.`);
  return [
    h("div", { class: "heading" },
      h("a", { href: "#/conversations", "aria-label": "Back to conversations" }, "← Back"),
      h("h2", {}, "Conversation ", h("code", {}, (id ?? state.trace).slice(-8))),
      isPaused && badge("paused", "paused on this host"), isLoop && badge("loop"),
      id && h("div", { class: "actions" }, pauseButton(isPaused || isLoop, id, "conversation"))),
    h("div", { class: "card" },
      problem && !state.fleet_error && problemText(problem),
      warning("No response from", conversation?.silent),
      warning("Only part of the timeline was returned by", conversation?.cut),
      more,
      conversation ? h("ol", { class: "timeline" }, newest.reverse().map(entryItem)) : !problem && empty("Loading…")),
  ];
}
