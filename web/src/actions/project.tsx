import { Role } from "@api/access";
import { api } from "../api/client";
import { Refusal } from "../api/problem";
import { PlanItems } from "../create/Plan";
import { action } from "./action";

export function rollBackProject(project: string, lastDeploy: number) {
  const source = { project, rollbackOf: lastDeploy };
  return action({
    verb: "Roll back",
    object: project,
    role: Role.ADMIN,
    effect:
      "The VMs of the last deploy return to their earlier specs, one at a time. " +
      "Volumes keep their data: for older data, restore a backup.",
    command: () => ["project", "rollback", project],

    async plan(_, options) {
      const { plan, obstacle } = await api.web.planDeploy({ source }, options);
      if (obstacle) throw new Refusal(obstacle);
      if (!plan?.changes) throw new Refusal({ message: "the last deploy has left nothing to roll back" });
      return plan;
    },
    preview: (plan) => <PlanItems plan={plan} />,
    risk: (_, plan) => plan?.warnings.join("\n") ?? "",

    async run(_, report, accepted) {
      await report.follow(api.web.deploy({ source, accepted }));
      return <p class="note good">The rollback is complete.</p>;
    },
  });
}
