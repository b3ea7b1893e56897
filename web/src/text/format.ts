import { timestampMs, type Duration, type Timestamp } from "@bufbuild/protobuf/wkt";

export const MiB = 1n << 20n;
export const GiB = 1n << 30n;

/** Returns a text such as "1.5 GiB". */
export function bytes(amount: number | bigint = 0) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, Number(amount))) / 10));
  const value = Number(amount) / 1024 ** power;
  return `${Number(value.toFixed(power && value < 100 ? 1 : 0))} ${units[power]}`;
}

export const seconds = (duration?: Duration) => (duration ? Number(duration.seconds) + duration.nanos / 1e9 : 0);

const numberFormat = new Intl.NumberFormat("en");

export const number = (n: number | bigint = 0) => numberFormat.format(n);

export const count = (n: number, noun: string) => `${number(n)} ${noun}${n === 1 ? "" : "s"}`;

export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** Returns "Catching up" for the value CATCHING_UP of an enum. */
export const enumText = (names: Record<number, string>, value = 0) =>
  value ? capitalize((names[value] ?? "unknown").toLowerCase().replaceAll("_", " ")) : "";

const timeFormat = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const dayFormat = new Intl.DateTimeFormat(undefined, { dateStyle: "medium" });

export const clockTime = (ms: number | Date) => timeFormat.format(ms);

/** Returns the local time, with the day unless that is today. */
export function time(timestamp?: Timestamp) {
  if (!timestamp) return "";
  const ms = timestampMs(timestamp);
  const day = dayFormat.format(ms);
  return day === dayFormat.format() ? clockTime(ms) : `${day}, ${clockTime(ms)}`;
}

export const labelTexts = (labels: Record<string, string>) =>
  Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .sort();

/** Returns "root on n1" for the user local/n1/0 of a node's socket. Other names stay as they are. */
export const userText = (principal: string) =>
  principal.replace(/^local\/([^/]+)\/(\d+)$/, (_, node, uid) => `${uid === "0" ? "root" : `user ${uid}`} on ${node}`);
