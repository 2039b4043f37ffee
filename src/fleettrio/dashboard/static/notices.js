// The failing checks of this host and the pauses in effect, which are not items of the attention list.

import { h } from "./dom.js";
import { allPauses, state } from "./state.js";
import { age, agentLink, badge, button, conversationUrl, name, shorten, withCode } from "./widgets.js";

const item = (key, label, content, action) =>
  h("li", { "data-key": key }, label, h("div", { class: "content" }, content), h("div", { class: "actions" }, action));

const check = (found, index) =>
  item(`check ${found.name} ${index}`, badge("unknown", "problem"),
    [found.detail, found.fix && h("div", { class: "hint" }, withCode(found.fix))]);

/** Describe the pauses of one target, naming the hosts on which they are in effect. */
function paused(pauses) {
  const confirmed = pauses.filter((pause) => !pause.incoming_only);
  const { scope, target, by, at } = confirmed[0] ?? pauses[0];
  const subject = { all: "All delivery", host: `Host ${target.slice(1)}`, agent: agentLink(target) }[scope]
    ?? h("a", { href: conversationUrl(target) }, `conversation ${target.slice(-8)}`);
  const where = ["all", "trace"].includes(scope) && ` on ${pauses.map((pause) => pause.host || state.daemon.host).join(", ")}`;
  const text = confirmed.length
    ? [h("strong", {}, subject), where, " paused by "]
    : [h("strong", {}, "Messages from ", name(target.replace(/^@/, ""))), " held on this host by "];
  return item(`paused ${target}`, badge(confirmed.length ? "paused" : "held"), [text, name(by), `, ${age(at)} ago`],
    scope === "all" ? button("Resume", "resume-all") : button("Resume", "resume", target));
}

export function notices() {
  const blocked = state.agents.filter((agent) => agent.status === "blocked" && agent.host === state.daemon.host);
  const shownElsewhere = new Set(["paused", "loop", ...blocked.map((agent) => `agent ${agent.unavailable ? agent.address : agent.name}`)]);
  const [shown, more] = shorten([
    ...[...Map.groupBy(allPauses(), (pause) => pause.target).values()].map(paused),
    ...state.checks.filter((one) => !shownElsewhere.has(one.name)).map(check),
  ], 2, "notices");
  return shown.length > 0 && h("div", { class: "card" }, h("ul", { class: "items" }, shown), more);
}
