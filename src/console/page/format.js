// Figures as text. Invariant: a figure that is not known is a dash, never a zero.

export const UNKNOWN = "–";

/** @typedef {(figure: Figure | undefined) => string} Format */

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const abbreviated = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });

/** @param {(figure: number) => string} show @returns {Format} */
const known = (show) => (figure) => (typeof figure === "number" ? show(figure) : UNKNOWN);

/** @param {number} base @param {string[]} units */
function scaled(base, units) {
  return known((figure) => {
    let power = 0;
    while (power < units.length - 1 && figure >= base ** (power + 1)) power++;
    return `${short.format(figure / base ** power)} ${units[power]}`;
  });
}

export const count = known(whole.format);
export const compact = known(abbreviated.format);
export const percent = known((figure) => `${short.format(figure)}%`);
export const bytes = scaled(1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]);
export const byteRate = known((figure) => `${bytes(figure)}/s`);
export const micros = scaled(1000, ["µs", "ms", "s"]);

export const seconds = known((figure) => {
  if (figure < 120 && figure !== 60) return `${Math.floor(figure)} s`;
  return figure < 7200 ? `${Math.floor(figure / 60)} min` : `${Math.floor(figure / 3600)} h`;
});

export const ago = known((figure) => `${seconds(figure)} ago`);

/** An expiry can lie beyond the range of `Date`. */
export const instant = known((ms) => new Date(ms).toJSON()?.replace("T", " ").replace("Z", " UTC") ?? `${ms} ms`);

/** @param {number} figure @param {string} noun */
export const plural = (figure, noun) => `${count(figure)} ${noun}${figure === 1 ? "" : "s"}`;

/** Orders "10.0.0.9" before "10.0.0.10". */
export const compareText = new Intl.Collator("en", { numeric: true }).compare;
