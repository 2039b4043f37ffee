// The dialog that starts agents. They start one at a time, because simultaneous starts can invalidate a shared login.

import { handlers, report } from "./actions.js";
import { get, post } from "./api.js";
import { h, patch } from "./dom.js";
import { state } from "./state.js";
import { agentLink, agentState, badge, count, messageBadge, name, problemText, withCode } from "./widgets.js";

const RECHECK_MS = 1000;
const dialog = document.getElementById("spawn");
const form = dialog.querySelector("form");
const fields = form.elements;

/** The `ControlResult` of each request of the latest run, and the problem that ended it. */
let requests = [], problem;

const spawners = () => state.hosts.filter((host) => host.profiles?.length);
const options = (values) => values.map((value) => h("option", { value, "data-key": value }, value));
const listProfiles = () => patch(fields.profile, options(spawners().find((host) => host.host === fields.host.value)?.profiles ?? []));

/** A started agent is shown in its current state, because it may have stopped at its client's first question. */
function row({ message: request, gid }) {
  const agent = request.state === "ready" && state.agents.find((one) => one.gid === gid);
  return h("li", { "data-key": request.msg_id, "data-state": request.state },
    agent ? badge(agentState(agent)) : messageBadge(request),
    h("div", { class: "content" }, agent
      ? [agentLink(agent.address), agent.status === "blocked" && " needs you before it takes a task"]
      : name(withCode(request.sentence))));
}

const showProgress = () =>
  patch(document.getElementById("spawn-progress"), requests.length > 0 && h("ul", { class: "items" }, requests.map(row)), problem && problemText(problem));

async function start(spawn) {
  const sent = await post("spawn", { target: "", spawn });
  requests.push(sent);
  while (!["ready", "failed", "expired"].includes(sent.message.state)) {
    showProgress();
    await new Promise((resolve) => setTimeout(resolve, RECHECK_MS));
    sent.message = await get("control", sent.message.msg_id);
  }
  return sent.message.state === "ready";
}

async function startAll() {
  const [total, prefix, group, cwd] = [fields.count.valueAsNumber, ...["agent", "group", "cwd"].map((field) => fields[field].value.trim())];
  const shared = { host: fields.host.value, profile: fields.profile.value, groups: group ? [group] : [], cwd, worktree: fields.worktree.checked };
  let started = 0;
  [requests, problem] = [[], null];
  try {
    while (started < total && (await start({ ...shared, name: prefix && total > 1 ? `${prefix}-${started + 1}` : prefix }))) started += 1;
    if (started < total) problem = { reason: requests.at(-1).message.reason, message: `${started} of ${count(total, "agent")} started` };
  } catch (error) {
    problem = { ...error, message: `${started} of ${count(total, "agent")} confirmed: ${error.message}` };
  }
  showProgress();
  if (problem && !dialog.open) dialog.showModal();
  else if (!dialog.open) report("done", `Started ${count(total, "agent")}`);
}

handlers.set("open-spawn", () => {
  if (!spawners().length) throw { reason: "no-profile", message: "no host has a profile to spawn from", hint: "install a client such as Claude Code, or add a `[[profile]]` to fleettrio.toml" };
  patch(fields.host, options(spawners().map((host) => host.host)));
  listProfiles();
  dialog.showModal();
  showProgress();
});

form.addEventListener("submit", (event) => {
  event.preventDefault();
  if (fields.start.disabled) return;
  fields.start.disabled = true;
  startAll().finally(() => (fields.start.disabled = false));
});
fields.host.addEventListener("change", listProfiles);
fields.close.addEventListener("click", () => dialog.close());
window.addEventListener("hashchange", () => dialog.close());
window.addEventListener("beforeunload", (event) => fields.start.disabled && event.preventDefault());
document.addEventListener("statechange", () => dialog.open && showProgress());
