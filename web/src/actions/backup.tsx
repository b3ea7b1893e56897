import { Role } from "@api/access";
import type { Backup } from "@api/backup";
import { RestoreKind, type RestoreItem, type RestorePlan } from "@api/restore";
import { api } from "../api/client";
import { Refusal } from "../api/problem";
import { contentsOf, isSameContent, nounOf, type Content } from "../model/backup";
import { vmState } from "../model/vm";
import { volumeTitle } from "../model/volume";
import { findVM } from "../state/cluster";
import { ago, dayAndTime } from "../text/format";
import { flag } from "../text/shell";
import { Badge } from "../ui/Badge";
import { Prose } from "../ui/Prose";
import { action } from "./action";

/** Saves a project, or else everything. */
export const backUp = (project?: string) =>
  action({
    verb: "Back up now",
    object: project ?? "everything",
    title: `Back up now: ${project ?? "everything"}`,
    role: Role.OPERATOR,
    effect: "The backups begin at once, and the VMs continue to run. The list shows the progress.",
    command: () => ["backup", "create", ...(project ? [project] : [])],
    run: () => api.backup.startBackups({ names: project ? [project] : [] }),
  });

const titleOf = ({ kind, name }: Content) => (kind === RestoreKind.VM ? name : volumeTitle(name));

const optionFor = (backup: Backup) => ({ value: backup.id, text: `${dayAndTime(backup.time)} (${ago(backup.time)})` });

/** With onlyBeside, the present volume or VM can't be replaced, so the form requires a new name. */
export function restore(content: Content, onlyBeside = false) {
  const { kind, name } = content;
  const noun = nounOf(content);
  const title = titleOf(content);

  return action<"backupId" | "newName", RestorePlan | undefined>({
    verb: onlyBeside ? "Restore beside" : "Restore",
    object: `the ${noun} ${title}`,
    name: title,
    role: Role.ADMIN,
    effect:
      kind === RestoreKind.VM
        ? "The VM gets the spec, the image, the disks, the volumes and the shares of a backup."
        : "The volume gets the data of a backup. The VMs that use it keep their specs and images.",

    async loadFields(options) {
      const { backups, damage } = await api.backup.listBackups({ name }, options);
      const usable = backups.filter((backup) => contentsOf(backup).some((other) => isSameContent(other, content)));
      if (!usable.length) throw new Refusal({ message: damage || `the ${noun} ${name} has no backup yet` });

      return {
        backupId: {
          label: "Backup",
          required: true,
          placeholder: "Choose a time",
          options: usable.toReversed().map(optionFor),
          hint: damage ? `The list may lack backups: ${damage}` : "After a mistake, choose one from before it.",
        },
        newName: { label: "New name", required: onlyBeside, hint: `With one, the present ${noun} stays as it is.` },
      };
    },
    command: ({ backupId, newName }) => [
      "backup",
      "restore",
      `${noun.toLowerCase()}/${name}`,
      ...flag("--at", backupId.slice(0, 8) || "ID"),
      ...flag("--name", newName),
    ],

    plan: async (values, options) => (await api.web.planRestore({ choice: { kind, name, ...values } }, options)).plan,
    preview: (plan) => plan && <Steps plan={plan} />,
    risk: (_, plan) =>
      plan?.items.some((item) => item.replaces)
        ? "All changes since this backup disappear. The present data stay on their hosts as orphaned disks, until you delete them under Volumes."
        : "",

    async run(values, report, accepted) {
      report.progress("Restoring, and then starting the VMs…");
      await report.follow(api.web.restore({ choice: { kind, name, ...values }, accepted }));
      return accepted && <Result plan={accepted} />;
    },
  });
}

function describeItem(item: RestoreItem) {
  const change = item.replaces ? "returns to" : "is created from";
  const subject = item.kind === RestoreKind.SHARE ? `share ${item.name}` : `${nounOf(item)} ${titleOf(item)}`;
  const kept = item.keptPath ? " Its present files stay beside it." : "";
  return `The ${subject} ${change} the backup of ${dayAndTime(item.backupTime)}.${kept}`;
}

function Steps({ plan }: { plan: RestorePlan }) {
  const steps = plan.items.map(describeItem);
  if (plan.restartedVms.length)
    steps.push(`These VMs will restart with the restored data: ${plan.restartedVms.join(", ")}.`);
  if (plan.networks.length) steps.push(`New networks: ${plan.networks.join(", ")}.`);
  steps.push(...plan.omissions.map(({ message }) => `Warning: ${message}.`));

  return (
    <ul class="steps" aria-label="Plan">
      {[...steps, ...plan.notes].map((step) => (
        <li>
          <Prose text={step} />
        </li>
      ))}
    </ul>
  );
}

/** The end of a restore, with the present state of each VM that it has touched. */
function Result({ plan }: { plan: RestorePlan }) {
  const restored = plan.items.filter((item) => item.kind === RestoreKind.VM).map((item) => item.name);
  const vms = [...new Set([...restored, ...plan.restartedVms])].flatMap((name) => findVM(name) ?? []);
  return (
    <>
      <p class="note good">The restore is complete.</p>
      {vms.map((vm) => (
        <p class="words">
          <b>{vm.name}</b>
          <Badge {...vmState(vm)} />
        </p>
      ))}
      {plan.items.some((item) => item.replaces) && (
        <p class="muted">
          The next backup has the restored data. The replaced data are listed under Volumes, as orphaned disks.
        </p>
      )}
    </>
  );
}
