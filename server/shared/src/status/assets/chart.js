// A line chart over time, as SVG, with a legend that shows the values under the pointer.

import { html, svg } from "./dom.js";
import { clock } from "./format.js";

const HEIGHT = 150;
const MARGIN = { left: 52, right: 4, top: 8, bottom: 22 };
const SPAN_MS_MIN = 60_000;

/** Returns the lowest round number that is at least `value`. Half of it is round too. */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * unit >= value * 0.999);
}

/** Returns the path of one series. A missing value leaves a gap, and a lone one is a dot. */
function line(points, field, x, y) {
  const step = (point, at) => {
    if (point[field] === null) return "";
    const position = `${x(point.time_ms).toFixed(1)} ${y(point[field]).toFixed(1)}`;
    return at > 0 && points[at - 1][field] !== null ? `L${position}` : `M${position}h0`;
  };
  return points.map(step).join("");
}

/**
 * Returns the heading, the plot and the legend of a chart that is `width` pixels wide. Each of `series` has the `field`
 * of a point, a `label` and a CSS `style`; one that `isRare` is not drawn while it is all zero. `pointer` is the
 * pointer's distance from the left edge, or null.
 */
export function chart({ title, unit, series, format, floor }, points, width, pointer) {
  const heading = (note) => html("h2", {}, title, " ", html("small", {}, note));
  if (points.length === 0) return [heading(unit), html("p", { class: "empty" }, "Waiting for the first sample.")];

  const end = points.at(-1).time_ms;
  const span = Math.max(SPAN_MS_MIN, end - points[0].time_ms);
  const top = ceiling(Math.max(floor, ...series.flatMap(({ field }) => points.map((point) => point[field] ?? 0))));
  const [right, bottom] = [width - MARGIN.right, HEIGHT - MARGIN.bottom];
  const x = (time) => right - ((end - time) / span) * (right - MARGIN.left);
  const y = (value) => bottom - (value / top) * (bottom - MARGIN.top);
  const distance = (point) => Math.abs(x(point.time_ms) - (pointer ?? right));
  const shown = points.reduce((best, point) => (distance(point) < distance(best) ? point : best));
  const drawn = series.filter(({ field, isRare }) => !isRare || points.some((point) => point[field] > 0));

  const plot = svg(
    "svg",
    { class: "chart", width: "100%", height: HEIGHT, role: "img", "aria-label": `${title}, ${unit}` },
    [0, top / 2, top].map((value) => [
      svg("line", { x1: MARGIN.left, x2: right, y1: y(value), y2: y(value) }),
      svg("text", { x: MARGIN.left - 8, y: y(value) + 4, "text-anchor": "end" }, format(value)),
    ]),
    ["start", "middle", "end"].map((anchor, at) => {
      const time = end - span + (span * at) / 2;
      return svg("text", { x: x(time), y: HEIGHT - 6, "text-anchor": anchor }, clock(time));
    }),
    drawn.toReversed().map(({ field, style }) => svg("path", { class: style, d: line(points, field, x, y) })),
    pointer !== null &&
      svg("line", { class: "cursor", x1: x(shown.time_ms), x2: x(shown.time_ms), y1: MARGIN.top, y2: bottom }),
  );
  const entry = ({ field, label, style }) => html("li", { class: style }, `${label} `, html("b", {}, format(shown[field])));
  return [
    heading(pointer === null ? unit : `${unit}, at ${clock(shown.time_ms)}`),
    plot,
    html("ul", { class: "legend" }, series.map(entry)),
  ];
}
