import { capitalize } from "../text/format";
import { plain } from "../text/plain";

/** Sentences of the cluster, with their quoted commands as code. */
export function Prose({ text }: { text: string }) {
  const parts = capitalize(plain(text)).split(/'(blixard [^']+)'/);
  return <>{parts.map((part, i) => (i % 2 ? <code class="inline">{part}</code> : part))}</>;
}
