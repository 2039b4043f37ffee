// Two small bar charts of this host's recent traffic and queue age.

import { h, svg } from "./dom.js";
import { count } from "./widgets.js";

const BARS = 60;
const SHORT = { stepMs: 10_000, step: "10 s", span: "10 min" };
const LONG = { stepMs: 60_000, step: "minute", span: "60 min" };
const AGE_SCALE_S = [10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200, 86_400];

function duration(seconds) {
  const [size, unit] = [[3600, "h"], [60, "min"]].find(([size]) => seconds >= 2 * size) ?? [1, "s"];
  return `${Math.round(seconds / size)}\u00a0${unit}`;
}

/** Round up to 1, 2 or 5 times a power of ten. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((factor) => factor * power).find((top) => top >= value);
}

function barsOf(samples, stepMs) {
  const bars = Array.from({ length: BARS }, () => ({ sent: 0, received: 0, age: 0 }));
  const last = Math.floor(samples.at(-1).at / stepMs);
  for (const sample of samples) {
    const bar = bars[BARS - 1 - (last - Math.floor(sample.at / stepMs))];
    if (!bar) continue;
    bar.sent += sample.sent;
    bar.received += sample.received;
    bar.age = Math.max(bar.age, sample.queue_age_ms / 1000);
  }
  return bars;
}

/** Draw each bar's `series` on top of each other. `alternative` describes the chart to those who cannot see it. */
function chart({ key, title, legend, alternative, bars, series, top, format, span }) {
  const stack = (bar, x) => {
    let y = 1;
    return series.filter((one) => bar[one] > 0).map((one) => {
      const height = Math.max(bar[one] / top, 0.02);
      return svg("rect", { class: one, x: x + 0.1, y: (y -= height), width: 0.8, height }, svg("title", {}, `${one}: ${format(bar[one])}`));
    });
  };
  return h("figure", { "data-key": key, "data-chart": key },
    h("figcaption", {}, h("strong", {}, title), h("span", { class: "hint" }, legend)),
    h("div", { class: "plot", role: "img", "aria-label": alternative },
      h("div", { class: "axis y" }, h("span", {}, format(top)), h("span", {}, "0")),
      svg("svg", { viewBox: `0 0 ${BARS} 1`, preserveAspectRatio: "none" }, bars.map(stack)),
      h("div", { class: "axis x" }, h("span", {}, `${span} ago`), h("span", {}, "now"))));
}

export function charts(samples) {
  const { stepMs, step, span } = samples.at(-1).at - samples[0].at < BARS * SHORT.stepMs ? SHORT : LONG;
  const bars = barsOf(samples, stepMs);
  const number = (value) => value.toLocaleString("en");
  const totals = ["sent", "received"].map((series) => [series, number(bars.reduce((sum, bar) => sum + bar[series], 0))]);
  const busiest = Math.max(...bars.map((bar) => bar.sent + bar.received));
  const [oldest, current] = [Math.max(...bars.map((bar) => bar.age)), samples.at(-1).queue_age_ms / 1000];
  return h("div", { class: "card charts", "data-key": "charts" },
    chart({
      key: "traffic", title: `Messages per ${step}`, bars, span, series: ["sent", "received"], top: roundUp(Math.max(busiest, 5)), format: number,
      legend: totals.map(([series, total]) => h("span", { class: `legend ${series}` }, `${total} ${series}`)),
      alternative: `In the last ${span}: ${totals.map(([series, total]) => `${total} ${series}`).join(" and ")}, at most ${count(busiest, "message")} per ${step}.`,
    }),
    chart({
      key: "queue-age", title: "Oldest queued message", bars, span, series: ["age"], format: duration,
      top: AGE_SCALE_S.find((top) => top >= oldest) ?? Math.ceil(oldest / 86_400) * 86_400,
      legend: current ? `${duration(current)} now` : "none now",
      alternative: `The oldest queued message was at most ${duration(oldest)} old in the last ${span}. ${current ? `It is now ${duration(current)} old.` : "None is queued now."}`,
    }));
}
