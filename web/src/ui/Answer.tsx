import type { ComponentChildren } from "preact";
import type { Problem } from "../api/problem";
import type { Query } from "../state/query";
import { outage } from "../state/status";
import { plain } from "../text/plain";

export function ProblemNote({ problem }: { problem?: Problem }) {
  if (!problem) return null;
  return (
    <div class="note bad" role="alert">
      <p>{plain(problem.message)}</p>
      {problem.advice && <p class="muted">Next: {plain(problem.advice)}</p>}
    </div>
  );
}

/** The data of a query, or why there are none. */
export function Answer<T>({ to, children }: { to: Query<T>; children: (data: NonNullable<T>) => ComponentChildren }) {
  if (!to.data && outage.value) return <p class="empty">Not available now.</p>; // the header has the reason
  if (to.problem) return <ProblemNote problem={to.problem} />;
  return to.data ? <>{children(to.data)}</> : <p class="empty">Loading…</p>;
}
