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

/** Split the values into runs without a missing one; each run is drawn as a line. */
function pieces(values) {
  const found = [[]];
  values.forEach((value, at) => {
    if (value !== null) found.at(-1).push([at, value]);
    else if (found.at(-1).length) found.push([]);
  });
  return found.filter((piece) => piece.length);
}

/**
 * A plot of `series` (`{name, values}`) over `moments` in milliseconds. `write` turns a value into
 * text; a value is null where there is none; `marks` are moments with a meaning (`{time, text}`).
 */
export function plot(title, moments, series, { write = String, marks = [] } = {}) {
  // The letters keep their size on a phone.
  const WIDTH = innerWidth < 700 ? 340 : 640;
  const [first, last] = [moments[0] ?? 0, moments.at(-1) ?? 1];
  const top = ceiling(Math.max(...series.flatMap(({ values }) => values), 0));
  const x = (time) => LEFT + ((time - first) / Math.max(1, last - first)) * (WIDTH - LEFT - 8);
  const y = (value) => HEIGHT - BOTTOM - (value / top) * (HEIGHT - BOTTOM - 8);
  const seen = marks.filter(({ time }) => time >= first && time <= last);
  const told = (values, at) => (values.at(at) === null ? "–" : write(values.at(at) ?? 0));
  const now = series.map(({ name, values }) => `${name} ${told(values, -1)}`).join(", ");
  const clock = last - first < 600000 ? exact : hour;
  const legend = h("p", { class: "legend" });
  const tell = (at) =>
    legend.replaceChildren(
      h("span", { class: "note" }, at === null ? "now" : clock(moments[at])),
      ...series.map(({ name, values }, index) =>
        h("span", { class: `series series-${index}` }, `${name} ${told(values, at ?? -1)}`),
      ),
      ...(seen.length ? [h("span", { class: "series marked" }, "election")] : []),
    );
  tell(null);
  const hair = svg("line", { class: "hair", y1: 8, y2: HEIGHT - BOTTOM, x1: -9, x2: -9 });
  const drawing = svg(
    "svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": `${title} over the last hour; now ${now}` },
    [0, 0.5, 1].map((part) => [
      svg("line", { class: "grid", x1: LEFT, x2: WIDTH - 8, y1: y(top * part), y2: y(top * part) }),
      svg("text", { x: LEFT - 6, y: y(top * part) + 4, class: "axis end" }, write(top * part)),
    ]),
    [0, 0.5, 1].map((part) =>
      svg("text", { x: x(first + (last - first) * part), y: HEIGHT - 4, class: `axis ${["", "middle", "end"][part * 2]}` }, clock(first + (last - first) * part)),
    ),
    seen.map(({ time, text }) => svg("line", { class: "mark", x1: x(time), x2: x(time), y1: 8, y2: HEIGHT - BOTTOM }, svg("title", {}, text))),
    series.map(({ values }, index) =>
      pieces(values).map((piece) => {
        const points = piece.map(([at, value]) => `${x(moments[at]).toFixed(1)},${y(value).toFixed(1)}`);
        // A line needs two points.
        return svg("polyline", { class: `line-${index}`, points: [points[0], ...points].join(" ") });
      }),
    ),
    hair,
  );
  drawing.addEventListener("pointermove", (event) => {
    const box = drawing.getBoundingClientRect();
    const time = first + (((event.clientX - box.left) * (WIDTH / box.width) - LEFT) / (WIDTH - LEFT - 8)) * (last - first);
    const after = moments.findIndex((each) => each >= time);
    const at = after < 0 ? moments.length - 1 : after;
    hair.setAttribute("x1", x(moments[at]));
    hair.setAttribute("x2", x(moments[at]));
    tell(at);
  });
  drawing.addEventListener("pointerleave", () => {
    hair.setAttribute("x1", -9);
    hair.setAttribute("x2", -9);
    tell(null);
  });
  return h("figure", { class: "plot" }, h("figcaption", {}, h("h3", {}, title), legend), drawing);
}
