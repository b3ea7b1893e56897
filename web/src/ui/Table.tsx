import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { number } from "../text/format";
import { plain } from "../text/plain";
import { chooseOrder, currentOrder, sortRows, type SortKeys } from "./order";

interface Props<Row> {
  label: string;
  rows: Row[];
  /** The cells of a row, by the headings of their columns. A column without content is left out. */
  columns: Record<string, (row: Row) => ComponentChildren>;
  /** The heading of the column with sentences, which gets the spare width. */
  wide?: string;
  /** Lets the user sort. Only one table of a view can have this. */
  sortKeys?: SortKeys<Row>;
  keyOf?: (row: Row) => unknown;
  actions?: (row: Row) => ComponentChildren;
  empty?: string;
}

const pageSize = 50;

export function Table<Row>({ label, rows, columns, wide, sortKeys, keyOf, actions, empty = "None." }: Props<Row>) {
  const [limit, setLimit] = useState(pageSize);
  if (!rows.length) return <p class="empty">{empty}</p>;

  const shown = (sortKeys ? sortRows(sortKeys, rows) : rows).slice(0, limit);
  const filled = Object.entries(columns).filter(([, cell]) => shown.some((row) => (cell(row) ?? "") !== ""));
  return (
    <div class={sortKeys ? "table sortable" : "table"} role="group" aria-label={label} tabIndex={0}>
      <table aria-label={label}>
        <thead>
          <tr>
            {filled.map(([heading]) => (
              <Heading key={heading} text={heading} sortKeys={sortKeys} example={rows[0]!} />
            ))}
            {actions && (
              <th scope="col">
                <span class="unseen">Actions</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>
          {shown.map((row) => (
            <tr key={keyOf?.(row)}>
              {filled.map(([heading, cell]) => (
                <td key={heading} class={heading === wide ? "wide" : undefined} data-heading={heading}>
                  {content(cell(row))}
                </td>
              ))}
              {actions && <td class="row-actions">{actions(row)}</td>}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > limit && (
        <button class="quiet more" onClick={() => setLimit(limit + pageSize)}>
          Show more ({number(rows.length - limit)} left)
        </button>
      )}
    </div>
  );
}

function Heading<Row>({ text, sortKeys, example }: { text: string; sortKeys?: SortKeys<Row>; example: Row }) {
  if (!sortKeys?.[text]) return <th scope="col">{text}</th>;

  const order = currentOrder(sortKeys);
  const direction = order.isDescending ? "descending" : "ascending";
  return (
    <th scope="col" aria-sort={order.heading === text ? direction : undefined}>
      <button class="quiet" onClick={() => chooseOrder(sortKeys, text, example)}>
        {text}
      </button>
    </th>
  );
}

const content = (cell: ComponentChildren) => (typeof cell === "string" ? plain(cell) : cell);
