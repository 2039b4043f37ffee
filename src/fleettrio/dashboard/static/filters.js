// The search box and the filters of the conversations. They last as long as the tab, also across reloads.

import { handlers } from "./actions.js";
import { h, patch } from "./dom.js";
import { changed, state } from "./state.js";

const DEFAULTS = { words: "", with: "", outcome: "", fold: true };
const form = document.getElementById("search");
const fields = form.elements;

export const filters = { ...DEFAULTS };
export const isFiltered = () => Boolean(filters.with || filters.outcome);

/** A link to the conversations of one agent. */
export const conversationsUrl = ({ agent }) => `#/conversations?${new URLSearchParams({ with: agent })}`;

function choose(chosen) {
  for (const name of ["words", "with", "outcome"]) fields[name].value = chosen[name] ?? "";
  fields.fold.checked = chosen.fold !== false;
}

function readForm() {
  const before = JSON.stringify(filters);
  Object.assign(filters, { words: fields.words.value.trim(), with: fields.with.value.trim(), outcome: fields.outcome.value, fold: fields.fold.checked });
  try {
    sessionStorage.setItem("filters", JSON.stringify(filters));
  } catch {
    // The filters then last until the page is reloaded.
  }
  const isChanged = JSON.stringify(filters) !== before;
  if (isChanged) state.search = state.search_error = null;
  return isChanged;
}

function apply() {
  if (readForm()) document.dispatchEvent(new Event("filterchange"));
  changed();
}

/** Move the filters of a link from the URL to the form. */
export function takeFilters() {
  const given = /^#\/conversations\?(.*)$/.exec(location.hash)?.[1];
  if (given === undefined) return;
  const query = new URLSearchParams(given);
  history.replaceState(null, "", "#/conversations");
  choose({ with: query.get("with") });
  readForm();
}

try {
  choose(JSON.parse(sessionStorage.getItem("filters")) ?? DEFAULTS);
} catch {
  choose(DEFAULTS);
}
readForm();

form.addEventListener("submit", (event) => {
  event.preventDefault();
  apply();
});
form.addEventListener("change", (event) => event.target !== fields.words && apply());
form.addEventListener("input", ({ target }) => {
  const isAgent = target === fields.with && state.agents.some((agent) => agent.address === target.value);
  if (isAgent || !target.value.trim()) apply();
});
fields.with.addEventListener("focus", () => patch(fields.with.list, state.agents.map((agent) => h("option", { value: agent.address }))));

handlers.set("clear-filters", () => {
  choose({ words: filters.words, fold: filters.fold });
  apply();
});
handlers.set("unfold", (agent) => {
  choose({ ...filters, with: filters.with || agent, fold: false });
  apply();
});
