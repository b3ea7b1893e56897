import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { number } from "../text/format";
import { plain } from "../text/plain";

interface Props<Row> {
  label: string;
  rows: Row[];
  /** The cells of a row, by the headings of their columns. A column without content is left out. */
  columns: Record<string, (row: Row) => ComponentChildren>;
  /** The heading of the column with sentences, which gets the spare width. */
  wide?: string;
  keyOf?: (row: Row) => unknown;
  actions?: (row: Row) => ComponentChildren;
  empty?: string;
}

const pageSize = 50;

export function Table<Row>({ label, rows, columns, wide, keyOf, actions, empty = "None." }: Props<Row>) {
  const [limit, setLimit] = useState(pageSize);
  if (!rows.length) return <p class="empty">{empty}</p>;
  const shown = rows.slice(0, limit);
  const filled = Object.entries(columns).filter(([, cell]) => shown.some((row) => (cell(row) ?? "") !== ""));
  return (
    <div class="table" role="group" aria-label={label} tabIndex={0}>
      <table aria-label={label}>
        <thead>
          <tr>
            {filled.map(([heading]) => (
              <th scope="col">{heading}</th>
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
                <td class={heading === wide ? "wide" : undefined} data-heading={heading}>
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

const content = (cell: ComponentChildren) => (typeof cell === "string" ? plain(cell) : cell);
