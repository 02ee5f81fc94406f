// Line charts over time, with a text description of what they show.

import { h, svg } from "./dom.js";
import { exact, hour } from "./format.js";

const HEIGHT = 150;
const LEFT = 56;
const BOTTOM = 20;

/** A round number that is not below `value`. */
function ceiling(value) {
  if (!(value > 0)) return 1;
  const unit = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((each) => each * unit).find((each) => each >= value);
}

/**
 * A plot of `series` (`{name, values}`) over `moments` in milliseconds. `write` turns a value into
 * text; a value is null where there is none; `marks` are moments with a meaning (`{time, text}`).
 * With `whole` the axis names only whole numbers.
 */
export function plot(title, moments, series, { write = String, marks = [], small, whole } = {}) {
  // The letters keep their size on a phone.
  const WIDTH = small || innerWidth < 700 ? 340 : 640;
  const last = moments.at(-1);
  const first = Math.min(moments[0], last - 6000);
  const top = ceiling(Math.max(...series.flatMap(({ values }) => values), 0));
  const x = (time) => LEFT + ((time - first) / (last - first)) * (WIDTH - LEFT - 8);
  const y = (value) => HEIGHT - BOTTOM - (value / top) * (HEIGHT - BOTTOM - 8);
  const seen = marks.filter(({ time }) => time >= first && time <= last);
  const told = (values, at) => (values.at(at) === null ? "–" : write(values.at(at) ?? 0));
  const now = series.map(({ name, values }) => `${name} ${told(values, -1)}`).join(", ");
  const clock = last - first < 600000 ? exact : hour;
  const legend = h("p", { class: "legend" });
  const hair = svg("line", { class: "hair", y1: 8, y2: HEIGHT - BOTTOM });
  const tell = (at) => {
    for (const end of ["x1", "x2"]) hair.setAttribute(end, at === null ? -9 : x(moments[at]));
    legend.replaceChildren(
      h("span", { class: "note" }, at === null ? "now" : clock(moments[at])),
      ...series.map(({ name, values }, index) =>
        h("span", { class: `series series-${index}` }, `${name} ${told(values, at ?? -1)}`),
      ),
      ...(seen.length ? [h("span", { class: "series marked" }, "election")] : []),
    );
  };
  tell(null);
  const drawing = svg(
    "svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": `${title} over time; now ${now}` },
    [0, 0.5, 1].filter((part) => !whole || Number.isInteger(top * part)).map((part) => [
      svg("line", { class: "grid", x1: LEFT, x2: WIDTH - 8, y1: y(top * part), y2: y(top * part) }),
      svg("text", { x: LEFT - 6, y: y(top * part) + 4, class: "axis end" }, write(top * part)),
    ]),
    [0, 0.5, 1].map((part) =>
      svg("text", { x: x(first + (last - first) * part), y: HEIGHT - 4, class: `axis ${["", "middle", "end"][part * 2]}` }, clock(first + (last - first) * part)),
    ),
    seen.map(({ time, text }) => svg("line", { class: "mark", x1: x(time), x2: x(time), y1: 8, y2: HEIGHT - BOTTOM }, svg("title", {}, text))),
    series.map(({ values }, index) => {
      // A missing value interrupts the line; "h0" draws a point that has no neighbour.
      const stroke = (value, at) => (value === null ? "" : `${at && values[at - 1] !== null ? "L" : "M"}${x(moments[at])},${y(value)}h0`);
      return svg("path", { class: `line-${index}`, d: values.map(stroke).join("") });
    }),
    hair,
  );
  drawing.addEventListener("pointermove", (event) => {
    const box = drawing.getBoundingClientRect();
    const time = first + (((event.clientX - box.left) * (WIDTH / box.width) - LEFT) / (WIDTH - LEFT - 8)) * (last - first);
    tell(Math.max(0, moments.findLastIndex((each) => each <= time)));
  });
  drawing.addEventListener("pointerleave", () => tell(null));
  return h("figure", { class: "plot" }, h("figcaption", {}, h("h3", {}, title), legend), drawing);
}
