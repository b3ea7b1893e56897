// The order of a table is in the URL: sort=Name, or sort=-Name for the reverse.
import { param, setParam } from "../state/route";

/** The values by which rows can be sorted, by the headings of their columns. The first one is the default. */
export type SortKeys<Row> = Record<string, (row: Row) => string | number>;

export function currentOrder<Row>(keys: SortKeys<Row>) {
  const chosen = param("sort").replace(/^-/, "");
  const heading = Object.hasOwn(keys, chosen) ? chosen : Object.keys(keys)[0];
  return { heading, isDescending: param("sort").startsWith("-") };
}

/** Sorts by a column, or reverses its order. A column of numbers begins with the largest. */
export function chooseOrder<Row>(keys: SortKeys<Row>, heading: string, example: Row) {
  const current = currentOrder(keys);
  const hasNumbers = typeof keys[heading]?.(example) === "number";
  const isDescending = heading === current.heading ? !current.isDescending : hasNumbers;
  setParam("sort", isDescending ? `-${heading}` : heading);
}

/** Returns the rows in the current order. Equal rows keep their places. */
export function sortRows<Row>(keys: SortKeys<Row>, rows: Row[]) {
  const { heading = "", isDescending } = currentOrder(keys);
  const keyOf = keys[heading];
  if (!keyOf) return rows;

  const direction = isDescending ? -1 : 1;
  return rows
    .map((row) => ({ row, key: keyOf(row) }))
    .sort((a, b) => direction * (Number(a.key > b.key) - Number(a.key < b.key)))
    .map(({ row }) => row);
}
