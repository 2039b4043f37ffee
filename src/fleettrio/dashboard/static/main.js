// Starts the page: follows the event stream for the current view, and redraws on every change.

import { onClick, report } from "./actions.js";
import { activity } from "./activity.js";
import { follow, takeToken } from "./api.js";
import { attention, attentionCount } from "./attention.js";
import { conversations } from "./conversations.js";
import { patch } from "./dom.js";
import { filters, takeFilters } from "./filters.js";
import { banner, findRegions, header, outage } from "./header.js";
import { hosts } from "./hosts.js";
import { notices } from "./notices.js";
import "./spawn.js";
import { changed, forgetLoaded, state } from "./state.js";
import { conversationUrl } from "./widgets.js";

const DETAIL_VIEWS = new Set(["agent", "dead-letters", "regions", "run", "runs"]);
const PRELOAD_MS = 500;
const element = (id) => document.getElementById(id);

/** The scroll position of each page that was left. The browser would restore it before the content has arrived. */
const positions = new Map();
history.scrollRestoration = "manual";

let details, loading, preload;

function loadDetails() {
  loading ??= import("./details.js").then(
    (loaded) => {
      details = loaded;
      changed();
    },
    () => report("failed", "Part of the dashboard could not be loaded. Reload the page."),
  );
}

function render() {
  if (state.trace || filters.words || DETAIL_VIEWS.has(state.view)) loadDetails();
  patch(element("header"), header());
  patch(element("banner"), banner());
  if (state.daemon) {
    patch(element("attention"), attention());
    patch(element("notices"), notices());
    patch(element("activity"), activity());
    patch(element("hosts"), hosts());
    patch(element("conversations"), state.trace ? details?.timeline() : filters.words ? details?.searchResults() : conversations());
    patch(element("detail"), details?.pages[state.view]?.());
    preload ??= setTimeout(() => [loadDetails(), findRegions()], PRELOAD_MS);
  }
  element("conversations-heading").hidden = element("search").hidden = Boolean(state.trace);
  document.querySelector("main").hidden = !state.daemon;
  document.body.dataset.view = state.view;
  document.body.dataset.state = outage()?.reason ?? (state.daemon ? "live" : "connecting");
  if (positions.get(location.href) && document.documentElement.scrollHeight > innerHeight) {
    window.scrollTo(0, positions.get(location.href));
    positions.delete(location.href);
  }
}

let stopFollowing;

function onUpdate(update) {
  const wasOut = outage();
  Object.assign(state, update);
  if (wasOut && !outage()) forgetLoaded();
  const total = attentionCount();
  if (state.daemon) document.title = `${total ? `(${total}) ` : ""}${state.daemon.host} · fleettrio`;
  changed();
}

/** Follow only the attention list, and in only one hidden tab: browsers allow six connections to one server. */
function followWhileHidden() {
  const stopped = new AbortController();
  const { signal } = stopped;
  navigator.locks.request("hidden", { signal }, async () => {
    if (signal.aborted) return;
    const stop = follow({ view: "hidden" }, onUpdate);
    await new Promise((resolve) => signal.addEventListener("abort", resolve));
    stop();
  }).catch(() => null); // the tab was shown before it got the lock
  return () => stopped.abort();
}

function subscribe() {
  stopFollowing?.();
  stopFollowing = document.hidden ? followWhileHidden() : follow({ view: state.view, trace: state.trace, agent: state.agent, run: state.runQuery, ...filters }, onUpdate);
}

function navigate() {
  takeToken();
  takeFilters();
  const [, view, id = "", task = "0"] = location.hash.split("/");
  // URLSearchParams decodes without throwing on a malformed escape.
  const decoded = new URLSearchParams(`id=${id}`).get("id");
  state.trace = view === "conversation" ? decoded : "";
  state.agent = view === "agent" ? decoded : "";
  state.runId = view === "run" ? decoded : "";
  state.runQuery = view === "run" ? `${decoded}/${task}` : "";
  state.view = state.trace ? "conversations" : view === "conversations" || DETAIL_VIEWS.has(view) ? view : "fleet";
  state.conversation = state.conversation_error = state.dead_letters_error = null;
  state.peek = state.peek_error = state.agent_history = state.agent_history_error = null;
  state.run = state.run_task = state.run_error = null;
  forgetLoaded();
  subscribe();
  changed();
}

let frame;
document.addEventListener("statechange", () => {
  cancelAnimationFrame(frame);
  frame = requestAnimationFrame(render);
});
document.addEventListener("click", onClick);
document.addEventListener("visibilitychange", subscribe);
document.addEventListener("filterchange", subscribe);
window.addEventListener("hashchange", ({ oldURL }) => {
  positions.set(oldURL, scrollY);
  navigate();
  window.scrollTo(0, 0);
});
element("filter").addEventListener("input", (event) => {
  state.filter = event.target.value;
  changed();
});
element("find").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = conversationUrl(new FormData(event.target).get("id").trim());
  event.target.reset();
});
navigate();
