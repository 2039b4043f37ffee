// The map of regions and links, and the routes from this host's region.

import { h, svg } from "./dom.js";
import { state } from "./state.js";
import { badge, count, empty, name, problemText } from "./widgets.js";

const NODE_RADIUS = 44;
const MAX_LABEL = 11;

/** Merge the two relays' views of each link. It is up only if neither reports it as down. */
function linksOf(relays) {
  const links = new Map();
  for (const relay of relays) {
    for (const link of relay.links) {
      const ends = [relay.region, link.region].sort();
      const key = ends.join(" ");
      if (!links.has(key) || link.state === "down") links.set(key, { ...link, ends, key });
    }
  }
  return [...links.values()];
}

function map(home, links) {
  const regions = new Map(home.regions.map((region) => [region.region, region]));
  const names = [...new Set([home.region, ...regions.keys(), ...links.flatMap((link) => link.ends)])];
  const radius = Math.max(125, names.length * 30);
  const points = new Map(names.map((region, index) => {
    const angle = (2 * Math.PI * index) / names.length - (names.length === 2 ? Math.PI : Math.PI / 2);
    return [region, [radius * Math.cos(angle), radius * Math.sin(angle)]];
  }));
  const extent = (axis) => {
    const values = [...points.values()].map((point) => point[axis]);
    const low = Math.min(...values) - NODE_RADIUS - 8;
    return [low, Math.max(...values) + NODE_RADIUS + 8 - low];
  };
  const [[left, width], [top, height]] = [extent(0), extent(1)];

  const edge = (link) => {
    const [[x1, y1], [x2, y2]] = link.ends.map((end) => points.get(end));
    const along = names.length > 3 ? 0.42 : 0.5; // the labels of two diagonals must not meet
    return svg("g", { class: `link ${link.state}`, "data-link": link.key },
      svg("title", {}, `${link.ends.join(" – ")}: ${link.detail || link.state}`),
      svg("line", { x1, y1, x2, y2 }),
      svg("text", { x: x1 + (x2 - x1) * along, y: y1 + (y2 - y1) * along }, link.state === "up" ? `${link.rtt_ms} ms` : "down"));
  };
  const node = ([region, [x, y]]) => {
    const known = regions.get(region);
    const kind = region === home.region ? "home" : known?.path.length ? "" : "down";
    return svg("g", { class: `region ${kind}` },
      svg("title", {}, region),
      svg("circle", { cx: x, cy: y, r: NODE_RADIUS }),
      svg("text", { x, y: y - 7 }, region.length > MAX_LABEL ? `${region.slice(0, MAX_LABEL - 1)}…` : region),
      svg("text", { x, y: y + 12, class: "hosts" }, count(known?.hosts ?? 0, "host")));
  };
  const attributes = { viewBox: `${left} ${top} ${width} ${height}`, width: width * 1.25, role: "img", "aria-label": "Regions and the round-trip time of each link" };
  return svg("svg", attributes, links.map(edge), [...points].map(node));
}

function routes(home, links) {
  const rtts = new Map(links.map((link) => [link.key, link.rtt_ms]));
  // Relays advertise the cost of a route only if routing depends on it.
  const cost = ({ cost_ms, path }) =>
    cost_ms || path.slice(1).reduce((sum, region, index) => sum + rtts.get([path[index], region].sort().join(" ")), 0);
  const backlogs = new Map(home.backlogs.map((backlog) => [backlog.region, backlog.messages]));
  const row = (region) => h("tr", { "data-region": region.region },
    h("th", { scope: "row" }, name(region.region), h("div", { class: "hint" }, name(region.relay))),
    h("td", {}, region.region === home.region ? "this region" : region.path.join(" → ") || badge("down", "unreachable")),
    h("td", { class: "number" }, cost(region) ? `${cost(region)}\u00a0ms` : "–"),
    h("td", { class: "number" }, backlogs.get(region.region)?.toLocaleString("en") ?? "–"));
  const heads = ["Region", "Route", "Cost", "Backlog"].map((label, index) => h("th", { scope: "col", class: index > 1 && "number" }, label));
  return h("table", {}, h("thead", {}, h("tr", {}, heads)), h("tbody", {}, home.regions.map(row)));
}

function content({ regions: relays, regions_error: problem }) {
  if (problem?.reason === "no-relay") return empty("This host's region has no relay, so there is no map to show.");
  if (problem) return problemText(problem);
  if (!relays) return empty("Loading…");
  const [home] = relays;
  const problems = relays.flatMap((relay) => relay.problems.map((one) => ({ ...one, message: `relay ${relay.relay}: ${one.text}` })));
  const links = linksOf(relays);
  return [problems.map(problemText), map(home, links), routes(home, links)];
}

export const regions = () => [
  h("div", { class: "heading" }, h("h2", {}, "Regions")),
  h("div", { class: "card" }, content(state)),
];
