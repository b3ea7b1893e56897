import { nodes } from "../state/cluster";
import { capitalize } from "../text/format";
import { plain } from "../text/plain";

/** Sentences of the cluster, with their quoted commands as code. */
export function Prose({ text }: { text: string }) {
  const startsWithName = nodes.peek().some(({ name }) => text.startsWith(`${name} `) || text.startsWith(`${name},`));
  const parts = plain(startsWithName ? text : capitalize(text)).split(/'(blixard [^']+)'/);
  return <>{parts.map((part, i) => (i % 2 ? <code class="inline">{part}</code> : part))}</>;
}
