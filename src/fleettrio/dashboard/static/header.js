// The header with the tabs, and the banner that reports a lost connection.

import { h } from "./dom.js";
import { state } from "./state.js";
import { badge, button, problemText } from "./widgets.js";

/** The reason that the page is not up to date, if there is one. */
export const outage = () => state.stream_error ?? state.fleet_error;

function tab(view, label, number) {
  const isCurrent = state.view === view;
  return h("a", { href: `#/${view}`, class: `tab-${view}`, "aria-current": isCurrent && "page" },
    label, number > 0 && h("span", { class: "badge bad" }, String(number)));
}

export function header() {
  const { daemon } = state;
  const isLive = daemon && !outage();
  return [
    h("h1", {}, "fleettrio"),
    h("span", { class: "host" },
      daemon && (daemon.fleet_id.startsWith("solo-") ? daemon.host : `${daemon.host} · ${daemon.fleet_id}`),
      isLive && badge(daemon.broker, daemon.broker === "standalone" ? "no broker" : `broker ${daemon.broker}`),
      outage() && badge("down", outage().reason === "daemon-stopped" ? "daemon stopped" : "not connected")),
    h("nav", {},
      tab("fleet", "Fleet"),
      tab("conversations", "Conversations"),
      tab("dead-letters", "Dead letters", !state.dead_letters_error && state.dead_letters?.reported),
      tab("regions", "Regions")),
    h("div", { class: "actions" }, isLive && [
      state.pauses?.some((pause) => pause.scope === "all") ? button("Resume all", "resume-all") : button("Pause all", "pause-all"),
      h("button", { type: "button", class: "primary", "data-action": "compose", "data-target": "" }, "New message"),
    ]),
  ];
}

export const banner = () =>
  outage() && h("div", { class: "banner" }, problemText(outage()),
    state.daemon && h("div", { class: "hint" }, "The data below is out of date. This page reconnects automatically."));
