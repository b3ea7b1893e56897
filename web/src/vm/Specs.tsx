import type { VM } from "@api/vm";
import type { Spec } from "@api/web";
import { Actions } from "../actions/Actions";
import { rollBack } from "../actions/vm";
import { api } from "../api/client";
import { canChange } from "../model/vm";
import { useQuery } from "../state/query";
import { time } from "../text/format";
import { plain } from "../text/plain";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";

export function Specs({ vm }: { vm: VM }) {
  const query = useQuery((options) => api.web.listSpecs({ name: vm.name }, options));
  return (
    <Answer to={query}>
      {({ specs }) => (
        <div class="columns">
          <Section title="Newest spec" command={["vm", "get", vm.name, "--spec"]}>
            <pre class="panel">{plain(specs[0]?.yaml ?? "")}</pre>
          </Section>
          <Section title="History" command={["vm", "history", vm.name]}>
            {specs.map((spec, i) => (
              <Generation key={spec.generation} vm={vm} spec={spec} previous={specs[i + 1]} newest={specs[0]} />
            ))}
          </Section>
        </div>
      )}
    </Answer>
  );
}

const hasImage = (spec?: Spec) => !!spec?.fields["image.reference"];

function Generation({ vm, spec, previous, newest }: { vm: VM; spec: Spec; previous?: Spec; newest?: Spec }) {
  const changesWritableLayer = hasImage(newest) && (!hasImage(spec) || spec.writableLayer !== newest?.writableLayer);
  return (
    <div class="panel stack">
      <div class="title-row">
        <div class="words">
          <h3>Generation {spec.generation}</h3>
          <span class="muted">{time(spec.generation === 1 ? vm.createTime : previous?.replaceTime)}</span>
          {spec.generation === vm.status?.generation && <Badge tone="good" text="Last started" />}
        </div>
        <Actions
          of={[spec.generation < vm.generation && canChange(vm) && rollBack(vm, spec.generation, changesWritableLayer)]}
        />
      </div>
      {previous && <Differences from={previous} to={spec} />}
    </div>
  );
}

function Differences({ from, to }: { from: Spec; to: Spec }) {
  const paths = Object.keys({ ...from.fields, ...to.fields }).filter((path) => from.fields[path] !== to.fields[path]);
  return (
    <Table
      label={`Changes in generation ${to.generation}`}
      rows={paths.sort()}
      empty="No visible field has changed."
      columns={{
        Field: (path) => <code>{plain(path)}</code>,
        Before: (path) => <del class="bad">{plain(from.fields[path] ?? "not set")}</del>,
        After: (path) => <ins class="good">{plain(to.fields[path] ?? "not set")}</ins>,
      }}
    />
  );
}
