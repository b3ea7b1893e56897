import type { StatsHistory, StatsSample } from "@api/node";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { api } from "../api/client";
import { theme } from "../frame/theme";
import { useQuery, type Query } from "../state/query";
import { bytes, clockTime, cpuPercent, seconds } from "../text/format";
import { Answer } from "../ui/Answer";

/** Returns the last hour of a node or a VM, which the daemon of that node keeps. */
export const useHistory = (subject: { node: string } | { vm: string }) =>
  useQuery((options) => api.node.readStatsHistory(subject, options), JSON.stringify(subject), 5000);

interface Chart {
  title: string;
  /** The lines, by the words that follow their values. */
  series: Record<string, (sample: StatsSample) => number | bigint>;
  format(value: number): string;
  /** The top of the axis is this value, doubled as often as needed. */
  minTop: number;
}

function chartsFor({ machine }: StatsHistory): Chart[] {
  const rate = { format: (value: number) => `${bytes(value)}/s`, minTop: 2048 };
  const memoryNote = machine ? "used" : "with the hypervisor";
  return [
    { title: "CPU", series: { "of one CPU": (s) => s.cpuMillis }, format: cpuPercent, minTop: 1000 },
    { title: "Memory", series: { [memoryNote]: (s) => s.memoryUsedBytes }, format: bytes, minTop: 1 << 20 },
    {
      title: "Disk",
      series: { read: (s) => s.diskReadBytesPerSecond, written: (s) => s.diskWrittenBytesPerSecond },
      ...rate,
    },
    {
      title: "Network",
      series: { received: (s) => s.networkReceivedBytesPerSecond, sent: (s) => s.networkSentBytesPerSecond },
      ...rate,
    },
  ];
}

/** A time in seconds. Without a sample, the lines have a gap there. */
interface Point {
  time: number;
  sample?: StatsSample;
}

function pointsOf({ samples, interval }: StatsHistory) {
  const points: Point[] = [];
  for (const sample of samples) {
    const time = sample.time ? timestampMs(sample.time) / 1000 : 0;
    const previous = points.at(-1)?.time ?? time;
    if (time - previous > 2.5 * seconds(interval)) points.push({ time: previous + 1 });
    points.push({ time, sample });
  }
  return points;
}

export function Graphs({ of }: { of: Query<StatsHistory> }) {
  const points = useMemo(() => (of.data ? pointsOf(of.data) : []), [of.data]);
  if (of.data && points.length < 2) return <p class="empty">The graphs begin half a minute after a start.</p>;

  return (
    <Answer to={of}>
      {(history) => (
        <div class="graphs">
          {chartsFor(history).map((chart) => (
            <Graph key={chart.title + theme.value} chart={chart} points={points} />
          ))}
        </div>
      )}
    </Answer>
  );
}

function Graph({ chart, points }: { chart: Chart; points: Point[] }) {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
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
    const lines = Object.values(chart.series).map((valueOf) =>
      points.map(({ sample }) => (sample ? Number(valueOf(sample)) : null)),
    );
    plot.current?.setData([points.map((point) => point.time), ...lines]);
  }, [points]);

  const sample = points.at(pointedAt ?? -1)?.sample;
  return (
    <figure class="graph panel" aria-label={chart.title}>
      <figcaption>
        <h3>{chart.title}</h3>
        {Object.entries(chart.series).map(([words, valueOf]) => (
          <span class="series">
            <b>{sample ? chart.format(Number(valueOf(sample))) : "–"}</b> {words}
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
