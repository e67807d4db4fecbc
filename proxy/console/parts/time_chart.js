// A time series chart. Users select a point with the pointer, a finger or the arrow keys to read its
// values.

import { html, render } from "../vendor/lit-html/lit-html.js";
import uPlot from "../vendor/uplot/uPlot.esm.js";
import { short } from "./format.js";
import { walletNow } from "./wallet_clock.js";

const HEIGHT = 168;
const LABEL_PX = 56;
const AXIS_PX = 48; // the least width of the value axis, so that most charts keep theirs
const AXIS_GAP_PX = 5;
const MARK_LABEL_PX = 18; // the height of the row above the plot
const MARK_GAP_PX = 8; // marks that are closer share a line, or they would hide the data
const SHORTEST_S = 60;
const DAY_S = 86_400;
const LINEAR = 1; // uPlot's number for this kind of scale
const ARCSINH = 4; // likewise; logarithmic, except that it reaches zero
const SPIKE = 3; // values this many times above the sustained level are clipped
const LASTING = 30; // a level is sustained if half of this many consecutive values reach it,
const NEWEST = 5; // or half of a shorter run at the end, at least this long: it may be more than a spike

/** Return the top of the scale for these series. Spikes are clipped so that they don't flatten the
 * rest. */
export function scaleTop(lines) {
  const most = Math.max(0, ...lines.flat());
  return Math.min(1.15 * most, SPIKE * Math.max(...lines.map(sustainedLevel)) || Infinity) || 10;
}

/** Return the highest sustained value, or 0 if there is none. Seconds without transfers are ignored. */
function sustainedLevel(line) {
  const known = line.filter((each) => each > 0);
  const begins = known.slice(0, 1 - NEWEST).keys();
  return Math.max(0, ...[...begins].map((begin) => median(known.slice(begin, begin + LASTING))));
}

const median = (values) => values.sort((one, other) => one - other)[Math.floor(values.length / 2)];

/** A scale that shows every balance, and zero. */
export function wholeScale(values) {
  const known = values.filter((each) => each !== null);
  const low = known.reduce((least, each) => Math.min(least, each), 0);
  const high = known.reduce((most, each) => Math.max(most, each), 0);
  const margin = (high - low || 10) * 0.1;
  return [low < 0 ? low - margin : 0, high > 0 || low === 0 ? high + margin : 0];
}

class TimeChart extends HTMLElement {
  #content = null;
  #plot = null;
  #index = null; // of the selected point
  #size = new ResizeObserver(() => this.#plot?.setSize(this.#measure()));
  #scheme = matchMedia("(prefers-color-scheme: dark)");

  /** Show `{ name, isTitled, note, data, range, isLogarithmic, series, describe, marks }`. `range` is the
   * scale's minimum and maximum. `series` has each line's color (a CSS custom property), and whether it
   * `isFilled` or `isStepped`. `describe(index)` returns the readout for a point. `marks` is optional:
   * each `{ atS, label }`, in order of time, is drawn as a vertical line. */
  set content(content) {
    if (content === this.#content) return; // drawing costs more than all else on the page
    this.#content = content;
    if (this.isConnected) this.#show();
  }

  connectedCallback() {
    this.#scheme.addEventListener("change", this.#draw);
    if (this.#content) this.#show();
  }

  disconnectedCallback() {
    this.#scheme.removeEventListener("change", this.#draw);
    this.#size.disconnect();
    this.#plot?.destroy();
    this.#plot = null;
  }

  #show() {
    this.#renderReadout();
    if (this.#plot?.scales.y.distr === this.#scaleKind) this.#plot.setData(this.#content.data);
    else this.#draw();
    const last = this.#content.data[0].length - 1;
    if (this.#index !== null && last >= 0) this.#moveTo(Math.min(this.#index, last)); // it has moved
  }

  get #scaleKind() {
    return this.#content.isLogarithmic ? ARCSINH : LINEAR;
  }

  /** Render the readout for the selected point. */
  #renderReadout() {
    const { name, isTitled, note, data: [times], describe } = this.#content;
    const last = Math.max(times.length - 1, 0);
    const index = this.#index === null ? null : Math.min(this.#index, last);
    const text = index === null || times.length === 0 ? note : describe(index);
    const readout = html`<span class="readout">${text}</span>`;
    render(html`${isTitled ? html`<h2>${name} ${readout}</h2>` : ""}
      <div class="plot"><input type="range" min="0" max=${last} .value=${String(index ?? last)}
        aria-label="${name}: time" aria-valuetext=${text}
        @input=${(event) => this.#moveTo(Number(event.target.value))}
        @blur=${() => this.#select(null)}></div>
      ${isTitled ? "" : readout}`, this);
  }

  #moveTo(index) {
    const [times] = this.#content.data;
    this.#plot.setCursor({ left: this.#plot.valToPos(times[index], "x"), top: 0 });
    this.#select(index);
  }

  #select(index) {
    if (index === this.#index) return;
    this.#index = index;
    this.#renderReadout();
  }

  #measure() {
    return { width: Math.max(this.clientWidth, 100), height: HEIGHT };
  }

  #draw = () => {
    this.#plot?.destroy();
    const target = this.querySelector(".plot");
    this.#plot = new uPlot({ ...this.#measure(), ...this.#options() }, this.#content.data, target);
    const { over } = this.#plot;
    over.onpointerdown = over.onpointermove = ({ offsetX: left, offsetY: top }) => {
      this.#plot.setCursor({ left, top });
      this.#select(this.#plot.cursor.idxs[1] ?? null);
    };
    over.onpointerleave = ({ pointerType }) => {
      if (pointerType !== "touch") this.#select(null); // a finger leaves whenever it is lifted
    };
    this.#size.observe(this);
  };

  #options() {
    const { series, isLogarithmic } = this.#content;
    const style = getComputedStyle(this);
    const color = (name) => style.getPropertyValue(name).trim();
    const axis = { stroke: color("--muted"), ticks: { show: false }, font: `12px ${style.fontFamily}` };
    return {
      legend: { show: false },
      padding: [this.#content.marks ? MARK_LABEL_PX : 8, null, null, 0],
      cursor: {
        y: false, drag: { x: false, y: false },
        dataIdx: (plot, _, near, at) => before(plot.data[0], near, at),
      },
      axes: [
        { ...axis, size: 28, space: 80, grid: { show: false }, values: axisTimes },
        {
          ...axis, size: (plot, labels) => axisWidth(plot, labels, axis.font), gap: AXIS_GAP_PX, space: 40, side: 1, grid: { stroke: color("--line"), width: 1 },
          values: (_, heights) => short(heights),
          ...(isLogarithmic && { splits: powersOfTen, filter: (_, heights) => heights }),
        },
      ],
      scales: {
        x: { range: ({ data: [times] }) => timeRange(times) },
        y: { distr: this.#scaleKind, range: () => this.#content.range },
      },
      hooks: { draw: [
        (plot) => markCuts(plot, color("--warn")),
        (plot) => drawMarks(plot, this.#content.marks ?? [], color("--muted"), style.fontFamily),
      ] },
      series: [{}, ...series.map((each) => ({
        stroke: color(each.color), width: 1.75,
        points: { show: false, filter: (plot, number) => isolated(plot.data[number]), size: 4 },
        fill: each.isFilled ? `${color(each.color)}1a` : undefined,
        paths: each.isStepped ? uPlot.paths.stepped({ align: 1 }) : undefined,
      }))],
    };
  }
}

/** Return the ticks of a logarithmic axis. 1 is left out, because its label would touch that of 0. */
function powersOfTen(plot) {
  const ticks = [0];
  for (let tick = 10; tick <= plot.scales.y.max; tick *= 10) ticks.push(tick);
  return ticks;
}

/** Return the width of the value axis at which all its labels fit. They are null before the first layout. */
function axisWidth({ ctx }, labels, font) {
  ctx.save();
  ctx.font = font;
  const widths = (labels ?? []).map((label) => ctx.measureText(label).width);
  ctx.restore();
  return Math.ceil(Math.max(AXIS_PX, ...widths.map((width) => AXIS_GAP_PX + width + 1)));
}

/** Mark clipped values at the top edge. */
function markCuts(plot, color) {
  const { data: [times, ...lines], bbox: { top }, ctx } = plot;
  const size = 4 * devicePixelRatio;
  ctx.fillStyle = color;
  for (const [index, at] of times.entries()) {
    const isCut = lines.some((line) => line[index] > plot.scales.y.max);
    if (isCut) ctx.fillRect(plot.valToPos(at, "x", true) - size / 2, top, size, size);
  }
}

/** Draw a dashed line for each mark, with its label above unless that would overlap the previous one. */
function drawMarks(plot, marks, color, fontFamily) {
  const { bbox: { left, top, width, height }, ctx, scales: { x: scale } } = plot;
  const px = devicePixelRatio;
  ctx.save();
  Object.assign(ctx, {
    strokeStyle: color, fillStyle: color, lineWidth: px,
    font: `${12 * px}px ${fontFamily}`, textAlign: "left", textBaseline: "bottom",
  });
  ctx.setLineDash([3 * px, 3 * px]);
  let free = left; // where the next label may begin
  let previous = -Infinity; // the position of the last line
  for (const { atS, label } of marks) {
    if (atS < scale.min || atS > scale.max) continue;
    const x = plot.valToPos(atS, "x", true);
    if (x - previous < MARK_GAP_PX * px) continue;
    previous = x;
    ctx.beginPath();
    ctx.moveTo(x, top);
    ctx.lineTo(x, top + height);
    ctx.stroke();
    const labelWidth = ctx.measureText(label).width;
    const begin = Math.max(left, Math.min(x - labelWidth / 2, left + width - labelWidth));
    if (begin < free) continue;
    ctx.fillText(label, begin, top - 2 * px);
    free = begin + labelWidth + 8 * px;
  }
  ctx.restore();
}

/** Return the first and last timestamp of a chart. */
export function timeRange(times) {
  const last = times.at(-1) ?? walletNow() / 1000;
  return [Math.min(times[0] ?? last, last - SHORTEST_S), last];
}

/** Return the latest point at or before a timestamp, whose value still applied then. */
const before = (times, near, at) => (times[near] > at && near > 0 ? near - 1 : near);

/** Return the indexes of isolated values. No line passes through them, so they are drawn as points. */
function isolated(values) {
  const isGap = (index) => (values[index] ?? null) === null;
  return [...values.keys()].filter(
    (index) => !isGap(index) && isGap(index - 1) && isGap(index + 1));
}

/** Return the time axis labels: seconds, minutes or days, depending on the step. */
function axisTimes(plot, times, __, ___, stepS) {
  const form = stepS < 60 ? { timeStyle: "medium" } : stepS < DAY_S ? { timeStyle: "short" }
    : { day: "numeric", month: "short", ...(stepS > 27 * DAY_S && { year: "numeric" }) };
  const words = new Intl.DateTimeFormat("en", { ...form, ...(stepS < DAY_S && { hourCycle: "h23" }) });
  const isCutOff = (seconds) => plot.valToPos(seconds, "x") < LABEL_PX / 2;
  return times.map((seconds) => (isCutOff(seconds) ? "" : words.format(new Date(seconds * 1000))));
}

customElements.define("time-chart", TimeChart);
