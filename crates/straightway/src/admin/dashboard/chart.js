// One chart over time, drawn by uPlot: axes, a line for each series, and the values under the pointer.
import { element } from "./dom.js";
import { clock, minuteClock } from "./format.js";

const MINUTES = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720].map((minutes) => minutes * 60);

export class Chart {
  // `series`: an object { label, color, fill } for each line; `color` names a variable of the style sheet. `format` writes a
  // value. `top` is the least that the axis reaches, `steps` are the distances that its lines may have.
  constructor(figure, { series, format, top = 1, steps = undefined }) {
    Object.assign(this, { figure, series, format, top, steps, range: [0, 1], data: [[], ...series.map(() => [])] });
    const legend = element("figcaption", "series");
    for (const { label, color } of series) legend.append(element("i", color.slice(2)), label);
    this.place = element("div", "plot");
    figure.append(legend, this.place);
    new ResizeObserver(() => this.fit()).observe(this.place);
    // The colours of a canvas do not follow the style sheet.
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.draw());
  }

  // `data`: the times in seconds, then the values of each series. `range`: the first and the last time on the axis.
  show(data, range) {
    this.data = data;
    this.range = range;
    if (!this.plot) this.draw();
    this.plot?.setData(data);
  }

  fit() {
    const width = this.place.clientWidth;
    if (!width) return;
    if (this.plot) this.plot.setSize({ width, height: this.place.clientHeight });
    else this.draw();
  }

  draw() {
    const width = this.place.clientWidth;
    if (!width) return;
    this.plot?.destroy();
    const style = getComputedStyle(document.documentElement);
    const color = (name) => style.getPropertyValue(name).trim();
    const axis = { stroke: color("--dim"), font: "11px system-ui, sans-serif", ticks: { show: false } };
    const options = {
      width,
      height: this.place.clientHeight,
      padding: [8, 20, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, sync: { key: "time" }, points: { size: 6 } },
      scales: {
        x: { range: () => this.range },
        y: { range: (plot, low, high) => [0, Math.max(this.top, high ?? 0) * 1.05] },
      },
      axes: [
        { ...axis, grid: { show: false }, size: 24, space: 64, incrs: MINUTES, values: (plot, times) => times.map((s) => minuteClock.format(s * 1000)) },
        { ...axis, grid: { stroke: color("--line"), width: 1 }, size: 62, space: 36, incrs: this.steps, values: (plot, values) => values.map(this.format) },
      ],
      series: [{}, ...this.series.map(({ label, color: name, fill }) => ({
        label,
        stroke: color(name),
        fill: fill && `${color(name)}22`,
        width: 1.5,
        points: { size: 4, fill: color(name) },
      }))],
      plugins: [{ hooks: { init: (plot) => this.watch(plot), setCursor: (plot) => this.tell(plot) } }],
    };
    this.plot = new uPlot(options, this.data, this.place);
  }

  // The values stand beside the pointer, not beside the lines that follow it in the other charts.
  watch(plot) {
    this.tip = element("div", "tip");
    this.tip.hidden = true;
    plot.over.append(this.tip);
    plot.over.addEventListener("mouseenter", () => { this.pointed = true; });
    plot.over.addEventListener("mouseleave", () => {
      this.pointed = false;
      this.tip.hidden = true;
    });
  }

  tell(plot) {
    const { idx, left } = plot.cursor;
    this.tip.hidden = !this.pointed || idx === null || idx === undefined || this.data[0].length === 0;
    if (this.tip.hidden) return;
    const rows = this.series.map(({ label, color }, line) => {
      const value = this.data[line + 1][idx];
      const row = element("p", "");
      row.append(element("i", color.slice(2)), element("span", "", label), element("b", "", value === null ? "–" : this.format(value)));
      return row;
    });
    this.tip.replaceChildren(element("time", "", clock.format(this.data[0][idx] * 1000)), ...rows);
    const room = plot.over.clientWidth - this.tip.offsetWidth;
    const beside = left + 12 > room ? left - 12 - this.tip.offsetWidth : left + 12;
    this.tip.style.transform = `translateX(${Math.max(0, Math.min(beside, room))}px)`;
  }
}
