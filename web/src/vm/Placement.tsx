import type { PlacementVerdict, VM } from "@api/vm";
import { api } from "../api/client";
import type { State } from "../model/vm";
import { useQuery } from "../state/query";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { hostLink } from "../ui/links";
import { Meter } from "../ui/Meter";
import { Prose } from "../ui/Prose";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";

export function Placement({ vm: { name } }: { vm: VM }) {
  const query = useQuery((options) => api.vm.explainVM({ name }, options));
  return (
    <Section title="Why the VM is where it is" command={["vm", "explain", name]}>
      <Answer to={query}>
        {({ summary, verdicts }) => (
          <>
            <Summary text={summary} />
            <Table
              label="Hosts"
              rows={verdicts.toSorted((a, b) => Number(b.chosen) - Number(a.chosen) || Number(b.fits) - Number(a.fits))}
              wide="Reasons"
              columns={{
                Host: (verdict) => hostLink(verdict.node),
                Verdict: (verdict) => <Badge {...stateOf(verdict)} />,
                Load: ({ fits, loadPercent }) =>
                  fits && (
                    <div class="gauge">
                      {Math.round(loadPercent)}%<Meter value={loadPercent} max={100} />
                    </div>
                  ),
                Reasons: (verdict) =>
                  verdict.reasons.length
                    ? verdict.reasons.map((reason) => (
                        <p>
                          <Prose text={reason} />
                        </p>
                      ))
                    : "",
              }}
            />
          </>
        )}
      </Answer>
    </Section>
  );
}

/** The first clause of a summary, and a list of the others. */
function Summary({ text }: { text: string }) {
  const [first, ...others] = text.split(/; (?![^(]*\))/).map((clause) => <Prose text={`${clause}.`} />);
  return (
    <div>
      <p>{first}</p>
      <ul class="remarks">
        {others.map((clause) => (
          <li>{clause}</li>
        ))}
      </ul>
    </div>
  );
}

function stateOf({ chosen, fits }: PlacementVerdict): State {
  if (chosen) return { tone: "good", text: "Chosen" };
  return fits ? { tone: "idle", text: "Could run it" } : { tone: "warn", text: "Can't run it" };
}
