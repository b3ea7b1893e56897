import { nodes, vms } from "../state/cluster";
import { capitalize } from "../text/format";
import { plain } from "../text/plain";
import { program } from "./Command";

function startsWithName(text: string) {
  const [first = ""] = text.split(/[ ,:]/, 1);
  const hasThatName = ({ name }: { name: string }) => name === first;
  return /[\d_/]/.test(first) || nodes.peek().some(hasThatName) || vms.peek().some(hasThatName);
}

/** Sentences of the cluster, with their quoted commands as code, unless a guest may have written those. */
export function Prose({ text, quotesGuest = false }: { text: string; quotesGuest?: boolean }) {
  const shown = plain(startsWithName(text) ? text : capitalize(text));
  const parts = quotesGuest ? [shown] : shown.split(/'blixard ([^']+)'/);
  return <>{parts.map((part, i) => (i % 2 ? <code class="inline">{`${program()} ${part}`}</code> : part))}</>;
}
