// Everything that needs the operator, most urgent first.

import { h } from "./dom.js";
import { allPauses, state } from "./state.js";
import { age, agentLink, agentUrl, badge, button, conversationUrl, count, name, outageText, shorten, withCode } from "./widgets.js";

const item = (key, label, content, ...buttons) =>
  h("li", { "data-key": key }, label, h("div", { class: "content" }, content), h("div", { class: "actions" }, buttons));

const conversationLink = (id) => h("a", { href: conversationUrl(id) }, `conversation ${id.slice(-8)}`);

export const canReply = (message) => !["ASK", "ANSWER"].includes(message.kind);

const blocked = (agent) =>
  item(`blocked ${agent.gid}`, badge("blocked"), [
    h("strong", {}, agentLink(agent.address)), ` has been waiting at a dialog for ${age(agent.since)}`,
    agent.attach && h("div", { class: "hint" }, h("code", {}, agent.attach)),
  ], h("a", { class: "button", href: agentUrl(agent.address), "aria-label": `Review the dialog of ${agent.address}` }, "Review"));

const unavailable = (agent) =>
  item(`unavailable ${agent.gid}`, badge("blocked", "unavailable"), [h("strong", {}, agentLink(agent.address)), outageText(agent.unavailable)],
    button("Resume", "resume", agent.address, agent.address));

const loop = (id) =>
  item(`loop ${id}`, badge("loop"), ["Messages are held in ", conversationLink(id)], button("Resume", "resume", id));

/** A reply decides a permission request, so it is offered only beside the whole text. */
const isRequest = (message) => message.preview.startsWith("Permission needed");

const unread = (message) =>
  item(`unread ${message.msg_id}`, badge("working", "unread"),
    [h("strong", {}, agentLink(message.sender)), " ", h("a", { class: "excerpt", href: conversationUrl(message.trace_id) }, name(message.preview || "(no text)"))],
    isRequest(message)
      ? h("a", { class: "button", href: conversationUrl(message.trace_id), "aria-label": `Review the request of ${message.sender}` }, "Review")
      : canReply(message) && button("Reply", "compose-reply", message.msg_id, `to ${message.sender}`),
    canReply(message) && button("Mark read", "mark-read", message.msg_id));

const check = (found, index) =>
  item(`check ${found.name} ${index}`, badge("unknown", "problem"),
    [found.detail, found.fix && h("div", { class: "hint" }, withCode(found.fix))]);

/** Describe the pauses of one target, naming the hosts on which they are in effect. */
function paused(pauses) {
  const confirmed = pauses.filter((pause) => !pause.incoming_only);
  const { scope, target, by, at } = confirmed[0] ?? pauses[0];
  const subject = { all: "All delivery", host: `Host ${target.slice(1)}`, agent: agentLink(target) }[scope] ?? conversationLink(target);
  const where = ["all", "trace"].includes(scope) && ` on ${pauses.map((pause) => pause.host || state.daemon.host).join(", ")}`;
  const text = confirmed.length
    ? [h("strong", {}, subject), where, " paused by "]
    : [h("strong", {}, "Messages from ", name(target.replace(/^@/, ""))), " held on this host by "];
  return item(`paused ${target}`, badge(confirmed.length ? "paused" : "held"), [text, name(by), `, ${age(at)} ago`],
    scope === "all" ? button("Resume", "resume-all") : button("Resume", "resume", target));
}

function pausesByTarget() {
  const groups = new Map();
  for (const pause of allPauses()) groups.set(pause.target, [...(groups.get(pause.target) ?? []), pause]);
  return [...groups.values()];
}

export function attention() {
  const agents = state.agents.filter((agent) => agent.status === "blocked");
  const local = agents.filter((agent) => agent.host === state.daemon.host);
  const listedAbove = new Set(["paused", "loop", ...local.map((agent) => `agent ${agent.unavailable ? agent.address : agent.name}`)]);
  const items = [
    ...agents.map((agent) => () => (agent.unavailable ? unavailable : blocked)(agent)),
    ...state.loops.map((id) => () => loop(id)),
    ...state.unread.messages.map((message) => () => unread(message)),
    ...pausesByTarget().map((pauses) => () => paused(pauses)),
    ...state.checks.filter((one) => !listedAbove.has(one.name)).map((one, index) => () => check(one, index)),
  ];
  const unlisted = state.unread.total - state.unread.messages.length;
  const total = items.length + unlisted;
  const [shown, more] = shorten(items, 6, "attention");
  return {
    total,
    nodes: total > 0 && [
      h("div", { class: "heading" }, h("h2", {}, "Needs attention"),
        unlisted > 0 && h("span", { class: "hint" }, `${count(unlisted, "older unread message")} not listed`)),
      h("div", { class: "card" }, h("ul", { class: "items" }, shown.map((build) => build())), more),
    ],
  };
}
