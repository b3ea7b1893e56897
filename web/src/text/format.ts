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

/** Returns "VM crash loop" for the word VMCrashLoop, which is meant for programs. */
export const codeText = (code: string) => code.replace(/(?<=.)[A-Z](?=[a-z])/g, (letter) => ` ${letter.toLowerCase()}`);

/** Returns the first line of a message, with a full stop. */
export const sentence = (message: string) => message && message.replace(/[.:]?(\n[^]*)?$/, ".");

export const anyOf = (names: string[]) => new Intl.ListFormat("en", { type: "disjunction" }).format(names);

/** As in 'blixard stats', 100% is one busy CPU. */
export const cpuPercent = (millis: number) => `${Math.round(millis / 10)}%`;

const timeFormat = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const dayFormat = new Intl.DateTimeFormat(undefined, { dateStyle: "medium" });

export const clockTime = (ms: number | Date) => timeFormat.format(ms);

/** Returns the local time, with the day unless that is today. */
export function localTime(ms: number) {
  const isToday = new Date(ms).toDateString() === new Date().toDateString();
  return isToday ? clockTime(ms) : `${dayFormat.format(ms)}, ${clockTime(ms)}`;
}

export const time = (timestamp?: Timestamp) => (timestamp ? localTime(timestampMs(timestamp)) : "");

/** Returns a text such as "yesterday, 03:00:12". */
export function dayAndTime(timestamp?: Timestamp) {
  if (!timestamp) return "";

  const yesterday = new Date();
  yesterday.setDate(yesterday.getDate() - 1);
  const names = new Map([
    [dayFormat.format(), "today"],
    [dayFormat.format(yesterday), "yesterday"],
  ]);

  const ms = timestampMs(timestamp);
  const day = dayFormat.format(ms);
  return `${names.get(day) ?? day}, ${clockTime(ms)}`;
}

/** Returns a number of seconds in the largest unit of which it has two. */
export function duration(seconds: number) {
  if (seconds < 120) return `${Math.max(0, Math.ceil(seconds))} s`;
  if (seconds < 2 * 3600) return `${Math.round(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86_400)} days`;
}

export const ago = (timestamp?: Timestamp) =>
  timestamp ? `${duration((Date.now() - timestampMs(timestamp)) / 1000)} ago` : "";

export const labelTexts = (labels: Record<string, string>) =>
  Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .sort();

/** Returns "root on n1" for the user local/n1/0 of a node's socket. Names of people stay as they are. */
export function userText(principal: string) {
  if (principal.startsWith("node/")) return principal.replace("node/", "Blixard on ");
  if (principal.startsWith("key/")) return "an invitation"; // a machine or a user that has no name yet

  const [, node, uid] = principal.match(/^local\/([^/]+)\/(\d+)$/) ?? [];
  if (!node) return principal;
  return uid === "0" ? `root on ${node}` : `user ${uid} on ${node}`;
}
