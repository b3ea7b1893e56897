import { Role } from "@api/access";
import { groupState, hasCompleted } from "../model/project";
import { hostOf, isUp, membersOf } from "../model/vm";
import { byName, vms } from "../state/cluster";
import { createFromFileURL } from "../state/route";
import { hasRole } from "../state/status";
import { Badge } from "../ui/Badge";
import { projectLink, VMNames } from "../ui/links";
import { Page } from "../ui/Section";
import { Table } from "../ui/Table";

export function Projects() {
  const groups = Map.groupBy(vms.value, (vm) => vm.project);
  groups.delete("");
  const projects = Array.from(groups, ([name, vms]) => ({
    name,
    vms,
    down: vms.flatMap(membersOf).filter((vm) => !isUp(vm) && !hasCompleted(vm)),
  }));

  return (
    <Page
      title="Projects"
      tools={
        hasRole(Role.ADMIN) && (
          <a class="button" href={createFromFileURL}>
            Deploy a file
          </a>
        )
      }
    >
      <Table
        label="Projects"
        rows={projects.sort(byName)}
        keyOf={(project) => project.name}
        empty="No projects. A project is all that one compose file, spec file or flake creates."
        wide="Notes"
        columns={{
          Name: ({ name }) => projectLink(name),
          State: ({ vms }) => <Badge {...groupState(vms)} />,
          VMs: ({ vms }) => vms.length,
          Hosts: ({ vms }) => new Set(vms.map(hostOf).filter(Boolean)).size,
          Notes: ({ down }) =>
            down.length ? (
              <p>
                Not up: <VMNames vms={down} />
              </p>
            ) : (
              ""
            ),
        }}
      />
    </Page>
  );
}
