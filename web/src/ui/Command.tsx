import { useState } from "preact/hooks";
import { login } from "../api/login";
import { quote } from "../text/shell";

/** Returns the beginning of each command line, with the flags that choose this cluster. */
export const program = () => ["blixard", ...(login.value?.flags ?? [])].map(quote).join(" ");

/** The command line that does the same as a part of the page. */
export function Command({ args }: { args: string[] }) {
  return <Copyable line={[program(), ...args.map(quote)].join(" ")} />;
}

export function Copyable({ line }: { line: string }) {
  const [copied, setCopied] = useState("");
  return (
    <div class="command">
      <code>{line.split(/( )/).map((word, i) => (i % 2 ? word : <span>{word}</span>))}</code>
      <button
        type="button"
        class="quiet"
        onClick={() => navigator.clipboard.writeText(line).then(() => setCopied(line))}
        onBlur={() => setCopied("")}
      >
        {copied === line ? "Copied" : "Copy"}
        <span class="unseen"> command</span>
      </button>
    </div>
  );
}
