import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { theme } from "../frame/theme";
import { bytes, clockTime } from "../text/format";
import type { Metric, Sample } from "./samples";

interface Chart {
  title: string;
  /** Follows the value of a chart with one metric. */
  note?: string;
  metrics: Metric[];
  format(value: number): string;
  /** The top of the axis is this value, doubled as often as needed. */
  minTop: number;
}

const perSecond = (value: number) => `${bytes(value)}/s`;

const charts: Chart[] = [
  { title: "CPU", metrics: ["cpu"], format: (value) => `${Math.round(value)}%`, minTop: 100 },
  { title: "Memory", note: "with the hypervisor", metrics: ["memory"], format: bytes, minTop: 1 << 20 },
  { title: "Disk", metrics: ["read", "written"], format: perSecond, minTop: 2048 },
  { title: "Network", metrics: ["received", "sent"], format: perSecond, minTop: 2048 },
];

export function Graphs({ samples }: { samples: Sample[] }) {
  return (
    <div class="graphs">
      {charts.map((chart) => (
        <Graph key={chart.title + theme.value} chart={chart} samples={samples} />
      ))}
    </div>
  );
}

function Graph({ chart, samples }: { chart: Chart; samples: Sample[] }) {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>();
  const [pointedAt, setPointedAt] = useState<number | null>();

  useLayoutEffect(() => {
    const parent = element.current!;
    const size = () => ({ width: parent.clientWidth, height: parent.clientHeight });
    const hooks = { setCursor: [({ cursor }: uPlot) => setPointedAt(cursor.idx)] };
    plot.current = new uPlot({ ...plotOptions(chart, parent), ...size(), hooks }, undefined, parent);
    const observer = new ResizeObserver(() => plot.current?.setSize(size()));
    observer.observe(parent);
    return () => {
      observer.disconnect();
      plot.current?.destroy();
    };
  }, []);

  useLayoutEffect(() => {
    plot.current?.setData([
      samples.map((s) => s.time),
      ...chart.metrics.map((metric) => samples.map((s) => s[metric] ?? null)),
    ]);
  }, [samples]);

  const sample = samples.at(pointedAt ?? -1);
  return (
    <figure class="graph panel" aria-label={chart.title}>
      <figcaption>
        <h3>{chart.title}</h3>
        {chart.metrics.map((metric) => (
          <span class="series">
            <b>{sample?.[metric] === undefined ? "–" : chart.format(sample[metric])}</b>{" "}
            {chart.metrics.length > 1 ? metric : chart.note}
          </span>
        ))}
      </figcaption>
      <div class="plot" ref={element} aria-hidden />
    </figure>
  );
}

/** Returns the options of a chart. A canvas has no style sheet, so the colours are those of its caption. */
function plotOptions({ format, minTop }: Chart, parent: HTMLElement): Omit<uPlot.Options, "width" | "height"> {
  const { color, borderColor, fontFamily } = getComputedStyle(parent);
  const colors = [...parent.parentElement!.querySelectorAll(".series")].map((e) => getComputedStyle(e).color);
  const axis = { stroke: color, font: `11px ${fontFamily}`, ticks: { show: false } };
  return {
    legend: { show: false },
    padding: [8, 0, 0, 0],
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: {
        range: ({ data: [times] }) => [times[0] ?? 0, Math.max((times[0] ?? 0) + 30, times[times.length - 1] ?? 0)],
      },
      y: { range: (_, _min, max) => [0, minTop * 2 ** Math.max(0, Math.ceil(Math.log2(max / minTop) || 0))] },
    },
    axes: [
      {
        ...axis,
        size: 20,
        grid: { show: false },
        splits: (_, _axis, from, to) => [0.15, 0.85].map((part) => from + part * (to - from)),
        values: (_, times) => times.map((t) => clockTime(1000 * t)),
      },
      {
        ...axis,
        size: 62,
        grid: { stroke: borderColor, width: 1 },
        splits: (_, _axis, _min, max) => [0, max / 2, max],
        values: (_, values) => values.map(format),
      },
    ],
    series: [
      {},
      ...colors.map((stroke) => ({ stroke, width: 1.5, fill: stroke.replace(")", ", 0.1)"), points: { show: false } })),
    ],
  };
}
