// Formats quantities. A missing one is shown as a dash, and a unit stays on the line of its number.

const orDash = (format) => (value) => (value === null || value === undefined ? "–" : format(value));
const exact = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const rounded = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const compact = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

export const count = orDash(exact.format);
export const rate = orDash((value) => (value < 1000 ? rounded : compact).format(value));
export const percent = (part, whole) => `${((100 * part) / (whole || 1)).toFixed(1)}%`;
export const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** Makes a sentence of an error, which begins in lower case. A service's name, as in `etcdserver:`, keeps its spelling. */
export const sentence = (text) => `${text.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase()).replace(/\.$/, "")}.`;

export const bytes = orDash((value) => {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  const scaled = value / 1024 ** power;
  return `${(scaled < 1000 ? rounded : exact).format(scaled)}\u00a0${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
});

export const micros = orDash((value) =>
  value < 1e6 ? `${rounded.format(value / 1e3)}\u00a0ms` : `${rounded.format(value / 1e6)}\u00a0s`,
);

export function seconds(value) {
  if (value < 120) return `${Math.max(0, Math.floor(value))}\u00a0s`;
  if (value < 7200) return `${Math.floor(value / 60)}\u00a0min`;
  if (value < 172800) return `${Math.floor(value / 3600)}\u00a0h`;
  return `${Math.floor(value / 86400)}\u00a0days`;
}
