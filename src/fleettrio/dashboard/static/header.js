// The header with the tabs, and the banner that reports a lost connection.

import { get } from "./api.js";
import { h } from "./dom.js";
import { changed, state } from "./state.js";
import { badge, button, problemText } from "./widgets.js";

/** The reason that the page is not up to date, if there is one. */
export const outage = () => state.stream_error ?? state.fleet_error;

const FIND_REGIONS_MS = 60_000;

/** Find out whether this host has a relay. Hosts record each such call, so it is repeated only until that is known. */
export function findRegions() {
  get("regions", "").then(
    () => {
      state.has_regions = true;
      changed();
    },
    (problem) => ["no-relay", "not-allowed"].includes(problem.reason) || setTimeout(findRegions, FIND_REGIONS_MS),
  );
}

function tab(view, label, applies = true, number = 0) {
  const isCurrent = state.view === view;
  return (applies || isCurrent) && h("a", { href: `#/${view}`, class: `tab-${view}`, "aria-current": isCurrent && "page" },
    label, number > 0 && h("span", { class: "badge bad" }, String(number)));
}

export function header() {
  const { daemon } = state;
  const isLive = daemon && !outage();
  const readsLetters = daemon?.broker !== "standalone" && Boolean(state.dead_letters || state.dead_letters_error?.reason === "not-counted");
  return [
    h("h1", {}, "fleettrio"),
    h("span", { class: "host" },
      daemon && (daemon.fleet_id.startsWith("solo-") ? daemon.host : `${daemon.host} · ${daemon.fleet_id}`),
      isLive && badge(daemon.broker, daemon.broker === "standalone" ? "no broker" : `broker ${daemon.broker}`),
      outage() && badge("down", outage().reason === "daemon-stopped" ? "daemon stopped" : "not connected")),
    h("nav", {},
      tab("fleet", "Fleet"),
      tab("conversations", "Conversations"),
      tab("runs", "Runs"),
      tab("dead-letters", "Dead letters", readsLetters, !state.dead_letters_error && state.dead_letters?.reported),
      tab("regions", "Regions", Boolean(state.has_regions))),
    h("div", { class: "actions" }, isLive && [
      state.pauses?.some((pause) => pause.scope === "all") ? button("Resume all", "resume-all") : button("Pause all", "pause-all"),
      h("button", { type: "button", class: "primary", "data-action": "compose", "data-target": "" }, "New message"),
    ]),
  ];
}

export const banner = () =>
  outage() && h("div", { class: "banner" }, problemText(outage()),
    state.daemon && h("div", { class: "hint" }, "The data below is out of date. This page reconnects automatically."));
