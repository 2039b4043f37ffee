// The timeline of one conversation across hosts, with the text of every message.

import { handlers } from "./actions.js";
import { attachments, fileProblems } from "./attachments.js";
import { cancelAction, cancelButton } from "./cancel.js";
import { h, lazy } from "./dom.js";
import { bodyVersion, messageBody, sourceButtons } from "./message_body.js";
import { pauseOf, state } from "./state.js";
import { UNANSWERED } from "./states.js";
import { agentLink, badge, button, count, empty, isDaemon, messageBadge, name, pauseButton, problemText, stateWord, time } from "./widgets.js";

const KINDS_WITH_TEXT = ["SEND", "REPLY", "ASK", "ANSWER", "BROADCAST", "COORD"];
const LONG_CONVERSATION = 5;
const MAX_RECORDS = 1000; // of each direction, in the daemon's response

/** Group the records and journal entries of all hosts by message, keeping their causal order. */
function entriesOf({ messages, journal }) {
  const entries = new Map();
  const entry = (id) => entries.get(id) ?? entries.set(id, { id, records: [], steps: [] }).get(id);
  for (const record of messages) entry(record.msg_id).records.push(record);
  for (const step of journal) entry(step.msg_id).steps.push(step);
  return [...entries.values()];
}

const hasText = (records) =>
  KINDS_WITH_TEXT.includes(records[0].kind) && records.some((record) => record.host === state.daemon.host);

/** Only this host's records list attachments. */
const filesOf = (records) => records.find((record) => record.files?.length)?.files;

function body(id, records) {
  const preview = records.find((record) => record.preview)?.preview ?? "";
  if (hasText(records)) return [messageBody(id, preview), attachments(id, filesOf(records))];
  return h("div", { class: "body" }, KINDS_WITH_TEXT.includes(records[0].kind)
    ? h("div", { class: "hint" }, "The text is stored on another host.")
    : preview && h("pre", { dir: "auto" }, preview));
}

/** A journal entry's name and reason. The steps of a publish keep their names, and a receipt's reason is a state. */
const eventWords = ({ what, reason }) =>
  [["accepted", "written", "confirmed"].includes(what) ? what : stateWord(what, reason), what === "told" ? stateWord(reason) : reason];

/** The hosts that a message passed through, as a button that lists their events. */
const path = (id, steps) =>
  steps.length > 0 && h("button", {
    type: "button", class: "path", "data-action": "toggle", "data-target": `steps ${id}`, "aria-expanded": String(state.expanded.has(`steps ${id}`)),
  }, [...new Set(steps.map((step) => step.host))].map((host) => h("span", { "data-host": host }, name(host))), count(steps.length, "event"));

function stepTable(steps, start) {
  const offset = (ms) => (Math.abs(ms) < 10_000 ? `${ms}\u00a0ms` : `${Math.round(ms / 1000).toLocaleString("en")}\u00a0s`);
  const row = (step) => h("tr", {},
    h("td", { class: "number" }, offset(step.at - start)),
    h("th", { scope: "row" }, name(step.host)),
    h("td", {}, name([...eventWords(step), step.detail].filter(Boolean).join(" · "))));
  return h("table", { class: "steps" }, h("tbody", {}, steps.map(row)));
}

const itemOf = (id) => state.attention?.find((item) => item.kind === "task" && item.msg_id === id)?.id ?? "";

/** The hosts that did not respond, unless the records show that they had no part in the conversation. */
function silentParties({ silent, messages, journal }) {
  const parties = new Set([
    ...messages.flatMap((one) => [one.sender, one.recipient].map((address) => address.split("@").at(-1))),
    ...journal.map((step) => step.peer),
  ]);
  return silent.filter((host) => parties.has(host) || !messages.length);
}

function entryContent({ id, records, steps }) {
  if (!records.length) {
    return [h("div", { class: "title" }, h("span", { class: "hint" }, id ? `Message ${id.slice(-8)}` : "Events"),
      h("span", { class: "hint end" }, time(steps[0].at))), stepTable(steps, steps[0].at)];
  }
  // The recipient's record is authoritative, but only the sender's knows about a reply, an ended turn, a pause or a broadcast's totals.
  const word = (one) => stateWord(one.state, one.reason);
  const isQueued = records.some((one) => one.direction === "in" && word(one) === "queued");
  const main = records.find((one) => one.is_head || one.answered_by || one.state === "ended" || (isQueued && word(one) === "held"))
    ?? records.find((one) => one.direction === "in") ?? records[0];
  // While both agree on the state, the sender's text is that of `show`, and says what the recipient is doing.
  const { sentence } = records.find((one) => one.direction === "out" && one.gid === main.gid && word(one) === word(main)) ?? main;
  const progress = !main.answered_by && records.find((one) => one.progress && one.gid === main.gid)?.progress;
  const mine = records.find((one) => one.direction === "in" && one.recipient === state.unread.owner);
  const isReadable = mine && KINDS_WITH_TEXT.includes(mine.kind) && !["ASK", "ANSWER"].includes(mine.kind);
  const isOpenQuestion = mine?.kind === "ASK" && ["waiting", "offered"].includes(mine.state);
  const isResendable = records.some((one) => one.direction === "out" && one.host === state.daemon.host && one.kind === "SEND" && UNANSWERED.includes(one.state));
  const isUnread = isReadable && mine.state === "waiting" && !mine.reason;
  return [
    h("div", { class: "title" },
      h("span", { class: "route" }, agentLink(main.sender), " → ", agentLink(main.recipient)),
      !["SEND", "REPLY"].includes(main.kind) && badge(main.kind.toLowerCase()),
      h("span", { class: "hint end" }, time(main.ts))),
    body(id, records),
    h("div", { class: "title status" },
      isUnread ? badge("working", "unread") : [messageBadge(main), h("span", { class: "hint" }, name(sentence))],
      h("div", { class: "actions" },
        isReadable && !isDaemon(mine.sender) && button("Reply", "compose-reply", id, `to ${mine.sender}`),
        isOpenQuestion && button("Answer", "compose-answer", id, mine.sender),
        isResendable && button("Resend", "compose-resend", `${id} ${itemOf(id)}`),
        isUnread ? button("Mark read", "mark-read", id) : cancelButton(records))),
    progress && h("div", { class: "body", "data-key": "progress" },
      h("div", { class: "hint" }, "Progress from ", name(main.recipient), ", which is not the reply:"), h("pre", { dir: "auto" }, progress)),
    h("div", { class: "entry-foot" }, path(id, steps), hasText(records) && sourceButtons(id)),
    state.expanded.has(`steps ${id}`) && stepTable(steps, main.ts),
  ];
}

/** An entry is rebuilt only if something that it shows has changed, so that a long conversation stays quick. */
function entryItem(entry, opener, shared) {
  const { id, records, steps } = entry;
  const isOpen = state.expanded.has(`steps ${id}`);
  const stored = records.length > 0 && hasText(records) && [bodyVersion(id), filesOf(records) && fileProblems(id)];
  const version = JSON.stringify([shared, records, isOpen || !records.length ? steps : steps.length, stored, cancelAction(records), itemOf(id)]);
  const isOtherSide = records.length > 0 && records[0].sender !== opener;
  return lazy(h("li", { "data-key": id || "other", "data-message": id, class: isOtherSide && "other-side" }), version, () => entryContent(entry));
}

export function timeline() {
  const { conversation, conversation_error: problem } = state;
  const id = conversation?.trace_id;
  const isLoop = state.loops.includes(id) || conversation?.messages.some((one) => one.reason === "loop" && one.state === "waiting");
  const isPaused = pauseOf("trace", id);
  const entries = conversation ? entriesOf(conversation) : [];
  const shared = [...state.busy, state.agents.length, new Date(state.now).toDateString()].join();
  const stored = (direction) => conversation?.messages.filter((one) => one.direction === direction && one.host === state.daemon.host).length;
  const warning = (label, hosts) => hosts?.length > 0 && h("p", { class: "note" }, `${label} ${hosts.join(", ")}.`);
  return [
    h("div", { class: "heading sticks", "data-key": "heading" },
      h("a", { href: "#/conversations", "aria-label": "Back to conversations" }, "← Back"),
      h("h2", {}, "Conversation ", h("code", {}, (id ?? state.trace).slice(-8))),
      isPaused && badge("paused", "paused on this host"), isLoop && badge("loop"),
      id && h("div", { class: "actions" },
        entries.length > LONG_CONVERSATION && button("Latest", "scroll-to-latest"), pauseButton(isPaused || isLoop, id, "conversation"))),
    h("div", { class: "card", "data-key": `trace ${state.trace}` },
      problem && !state.fleet_error && problemText(problem),
      warning("No response from", conversation && silentParties(conversation)),
      warning("Only some of the delivery events were returned by", conversation?.cut),
      Math.max(stored("in"), stored("out")) >= MAX_RECORDS && h("p", { class: "note" },
        "This conversation is too long to show completely. For its newest messages, run ", h("code", {}, `fleettrio history --trace ${id.slice(-8)}`)),
      conversation
        ? h("ol", { class: "timeline", "data-key": "entries" }, entries.map((entry) => entryItem(entry, conversation.messages[0]?.sender, shared)))
        : !problem && empty("Loading…")),
  ];
}

handlers.set("scroll-to-latest", () => document.querySelector("#conversations .timeline > :last-child").scrollIntoView());
