// The page's state: the values from the event stream, and the user's choices.

import { get } from "./api.js";

export const state = { view: "fleet", trace: "", filter: "", expanded: new Set(), busy: new Set() };

/** Redraw the page before the next frame. */
export function changed() {
  document.dispatchEvent(new Event("statechange"));
}

const loaded = new Map();

/** Return the result of a GET request, `{problem}` if it failed, or null until it is known. It is requested once. */
export function load(name, target, more = {}) {
  const key = JSON.stringify([name, target, more]);
  if (!loaded.has(key)) {
    loaded.set(key, null);
    get(name, target, more)
      .catch((problem) => ({ problem }))
      .then((result) => {
        loaded.set(key, result);
        changed();
      });
  }
  return loaded.get(key);
}

export const forgetLoaded = () => loaded.clear();

/** The unfinished run that an agent works for or is the runner of. Their names have the start of its id. */
export const runOf = ({ name, host }) =>
  state.unfinished_runs?.find((run) => run.host === host && name.split("-").some((part) => part.length >= 6 && run.id.startsWith(part)));

/** The pauses on this host and those that other hosts have announced. */
export const allPauses = () => [...(state.pauses ?? []), ...(state.remote_pauses ?? [])];

/** A pause that resuming `target` would lift. Whether the target has stopped working is in its own `paused`. */
export const pauseOf = (scope, target) =>
  allPauses().find((pause) => pause.scope === scope && pause.target === target);
