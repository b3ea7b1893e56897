import type { ComponentChildren } from "preact";
import { plain } from "../text/plain";

/** Values by their terms. An empty value is left out. */
export function Facts({ of }: { of: Record<string, ComponentChildren> }) {
  const facts = Object.entries(of).filter(([, value]) => value);
  return (
    <dl class="panel">
      {facts.map(([term, value]) => (
        <>
          <dt>{term}</dt>
          <dd>{typeof value === "string" ? plain(value) : value}</dd>
        </>
      ))}
    </dl>
  );
}
