import type { DeployPlan } from "@api/deploy";
import { useState } from "preact/hooks";
import { Input } from "../actions/Input";
import type { Problem } from "../api/problem";
import type { Tone } from "../model/vm";
import { outage } from "../state/status";
import { plain } from "../text/plain";
import { ProblemNote } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";

const tones: Record<string, Tone> = { new: "good", changed: "busy", removed: "bad" };

/** The plan of a deploy. With warnings, the user must type the name of the project. */
export function Plan({ plan, obstacle, onAccept }: { plan: DeployPlan; obstacle?: Problem; onAccept: () => void }) {
  const [typedName, setTypedName] = useState("");
  const asksName = plan.warnings.length > 0;
  return (
    <Section title={`Plan for ${plan.project}`}>
      <PlanItems plan={plan} />
      {plan.warnings.map((warning) => (
        <p class="note warn">{plain(warning)}</p>
      ))}
      <ProblemNote problem={obstacle} />
      {!plan.changes && <p class="note good">Nothing to change.</p>}
      {plan.changes && !obstacle && (
        <>
          {asksName && <Input label={`Type ${plan.project} to confirm`} value={typedName} onValue={setTypedName} />}
          <div class="form-end">
            <button
              class="primary"
              disabled={!!outage.value || (asksName && typedName !== plan.project)}
              onClick={onAccept}
            >
              Deploy
            </button>
          </div>
        </>
      )}
    </Section>
  );
}

export function PlanItems({ plan }: { plan: DeployPlan }) {
  return (
    <>
      <Table
        label="Plan"
        rows={plan.items}
        wide="Effect"
        columns={{
          Name: (item) => item.name,
          Kind: (item) => item.kind,
          Change: (item) => <Badge text={item.state} tone={tones[item.state] ?? "idle"} />,
          Effect: (item) => [...item.differences, item.effect].map((line) => <p>{plain(line)}</p>),
        }}
      />
      {plan.notes.map((note) => (
        <p class="muted">{plain(note)}</p>
      ))}
    </>
  );
}
