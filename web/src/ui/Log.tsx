import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { plain } from "../text/plain";

/** Returns an untrusted line as plain text. Prompts and progress bars write their line again after a carriage return. */
export const lastVersion = (line: string) => line.split("\r").map(plain).findLast(Boolean) ?? "";

/** Untrusted output as plain text. */
export function Log({ label, text }: { label: string; text: string }) {
  return <LogView label={label}>{text.split("\n").map(lastVersion).join("\n")}</LogView>;
}

/** A view that follows the end of its content until the user scrolls up. */
export function LogView({ label, children }: { label: string; children: ComponentChildren }) {
  const element = useRef<HTMLPreElement>(null);
  const view = element.current;
  const wasAtEnd = !view || view.scrollTop + view.clientHeight > view.scrollHeight - 8;
  useLayoutEffect(() => {
    if (wasAtEnd) element.current?.scrollTo({ top: element.current.scrollHeight });
  }, [children]);

  return (
    <pre ref={element} class="log" role="log" aria-live="off" aria-label={label} tabIndex={0}>
      {children}
    </pre>
  );
}
