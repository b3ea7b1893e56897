import { useState } from "preact/hooks";
import { login } from "../api/login";
import { quote } from "../text/shell";

/** The command line that does the same as a part of the page. */
export function Command({ args }: { args: string[] }) {
  return <Copyable line={["blixard", ...(login.value?.flags ?? []), ...args].map(quote).join(" ")} />;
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
