import type { VM } from "@api/vm";
import type { GetProjectResponse } from "@api/web";
import { hasCompleted } from "../model/project";
import { isUp } from "../model/vm";
import { userText } from "../text/format";
import { VMNames } from "../ui/links";

/**
 * How far a deploy has come, whichever machine runs it. Only that machine has the plan, so this shows the marks that
 * the deploy has left on the VMs so far.
 */
export function DeployProgress({ project, members }: { project: GetProjectResponse; members: VM[] }) {
  const isChanged = (vm: VM) => !!project.replicas[vm.name]?.pending;
  const hasChanges = members.some(isChanged);
  if (!project.lockOwner && !hasChanges) return null;

  function stageOf(vm: VM) {
    if (!isChanged(vm)) return "Not changed so far";
    const hasNewSpec = vm.status?.generation === vm.generation;
    const isDone = hasCompleted(vm) || (isUp(vm) && !project.replicas[vm.name]?.job);
    return hasNewSpec && isDone ? "Updated" : "Not done yet";
  }
  const stages = Map.groupBy(members, stageOf);
  const shown = (["Updated", "Not done yet", "Not changed so far"] as const).filter((stage) => stages.has(stage));

  return (
    <section class={project.lockOwner ? "incident busy" : "incident warn"} aria-label="Progress of the deploy">
      <h2>{titleFor(userText(project.lockOwner), hasChanges)}</h2>
      {hasChanges && (
        <dl>
          {shown.map((stage) => (
            <>
              <dt>{stage}</dt>
              <dd>
                <p>
                  <VMNames vms={stages.get(stage) ?? []} />
                </p>
              </dd>
            </>
          ))}
        </dl>
      )}
      {!project.lockOwner && (
        <p>It has failed, or was interrupted. Deploy again{project.hasRollback && ", or roll back"}.</p>
      )}
    </section>
  );
}

function titleFor(user: string, hasChanges: boolean) {
  if (!user) return "The last deploy has not finished";
  // A restore takes the same lock, and leaves no marks.
  return hasChanges ? `A deploy by ${user} is running` : `A deploy or a restore by ${user} is running`;
}
