import { useLayoutEffect, useRef } from "preact/hooks";
import { plain } from "../text/plain";

/** Prompts and progress bars write their line again after a carriage return. */
const lastVersion = (line: string) => line.split("\r").map(plain).findLast(Boolean) ?? "";

/** Untrusted output as plain text. The view follows the end until the user scrolls up. */
export function Log({ label, text }: { label: string; text: string }) {
  const element = useRef<HTMLPreElement>(null);
  const view = element.current;
  const wasAtEnd = !view || view.scrollTop + view.clientHeight > view.scrollHeight - 8;
  useLayoutEffect(() => {
    if (wasAtEnd) element.current?.scrollTo({ top: element.current.scrollHeight });
  }, [text]);
  return (
    <pre ref={element} class="log" role="log" aria-live="off" aria-label={label} tabIndex={0}>
      {text.split("\n").map(lastVersion).join("\n")}
    </pre>
  );
}
