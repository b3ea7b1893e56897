import { RestoreKind } from "@api/restore";
import type { VM } from "@api/vm";
import type { GetProjectResponse } from "@api/web";
import { Actions } from "../actions/Actions";
import { backUp } from "../actions/backup";
import { rollBackProject } from "../actions/project";
import { listVolumes } from "../actions/volume";
import { api } from "../api/client";
import { BackupTable, useBackupStatus } from "../backup/Backups";
import { Incidents } from "../incident/Incidents";
import { Logs } from "../logs/Logs";
import { contentsOf, type Content } from "../model/backup";
import { groupState } from "../model/project";
import { healthOf, hostOf, membersOf, serviceOf, sourceOf, vmState } from "../model/vm";
import { byName, vms as allVMs } from "../state/cluster";
import { useAnswer, useQuery } from "../state/query";
import { param } from "../state/route";
import { userText } from "../text/format";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { hostLink, vmLink } from "../ui/links";
import { Choice } from "../ui/Params";
import { Headline, Page, Section } from "../ui/Section";
import { Table } from "../ui/Table";
import { usageColumns, useUsage } from "../usage/present";
import { Endpoints } from "../vm/Endpoints";
import { DeployProgress } from "./DeployProgress";

/** The replicas by the names of their services. */
type Services = Map<string, VM[]>;

export function ProjectPage({ name }: { name: string }) {
  const project = useQuery((options) => api.web.getProject({ name }, options)).data;
  const vms = allVMs.value.filter((vm) => vm.project === name).sort(byName);
  const members = vms.flatMap(membersOf);
  const progress = project && <DeployProgress project={project} members={members} />;

  if (!vms.length) {
    return (
      <Page title={name}>
        {progress}
        <p class="empty">
          No VM belongs to a project with this name. <a href="#/projects">Show all projects</a>
        </p>
      </Page>
    );
  }

  const services = Map.groupBy(members, (vm) => project?.replicas[vm.name]?.service ?? serviceOf(vm));
  const canRollBack = !!project?.hasRollback && !project.lockOwner;
  return (
    <>
      <div class="stack">
        <Headline title={name} kind="Project" state={groupState(vms)}>
          <LastDeploy project={project} />
          <Actions of={[canRollBack && rollBackProject(name, project.lastDeploy)]} />
        </Headline>
        {progress}
        <Incidents of={vms} />
      </div>
      <Section title="Services" command={["ps", "--project", name]}>
        <ServiceTable services={services} />
      </Section>
      <Section title="Domains and ports">
        <Endpoints vms={vms} />
      </Section>
      <Section
        title="Logs"
        command={["logs", "--follow", "--project", name]}
        tools={<Choice name="service" label="Service" none="All services" options={[...services.keys()]} />}
      >
        <div class="stack short-log">
          <Logs vms={services.get(param("service")) ?? members} />
        </div>
      </Section>
      <ProjectBackups name={name} vms={vms} />
    </>
  );
}

function LastDeploy({ project }: { project?: GetProjectResponse }) {
  if (!project?.lastUser) return null;
  return <span class="muted">Last deployed by {userText(project.lastUser)}</span>;
}

/** One row for each replica. The first replica of a service also has the name and the state of that. */
function ServiceTable({ services }: { services: Services }) {
  const replicas = [...services.values()].flat();
  const usage = useUsage(replicas);
  const headings = new Map(
    Array.from(services, ([name, vms]) => [
      vms[0],
      <span class="service">
        <b>{name}</b> <Badge {...groupState(vms)} />
      </span>,
    ]),
  );

  return (
    <Table
      label="Services"
      rows={replicas}
      keyOf={(vm) => vm.name}
      wide="Runs"
      columns={{
        Service: (vm) => headings.get(vm),
        Replica: (vm) => vmLink(vm.name),
        State: (vm) => <Badge {...vmState(vm)} />,
        Health: healthOf,
        Host: (vm) => hostLink(hostOf(vm)),
        ...usageColumns(usage),
        Runs: (vm) => <span class="muted one-line">{sourceOf(vm)}</span>,
      }}
    />
  );
}

function ProjectBackups({ name, vms }: { name: string; vms: VM[] }) {
  const query = useBackupStatus();
  const ownVolumes =
    useAnswer(listVolumes, vms.map((vm) => vm.generation).join()).data?.filter((volume) => volume.project === name) ??
    [];

  function includes(content: Content) {
    if (content.kind === RestoreKind.VM) return vms.some((vm) => vm.name === content.name);

    const isMounted = vms.some((vm) => vm.status?.volumes.some((held) => held.volume === content.name));
    return isMounted || ownVolumes.some((volume) => volume.name === content.name);
  }

  const canBackUp = !!query.data?.enabled && query.data.subjects.flatMap(contentsOf).some(includes);
  return (
    <Section title="Backups" command={["backup", "list", name]} tools={<Actions of={[canBackUp && backUp(name)]} />}>
      <Answer to={query}>{(status) => <BackupTable status={status} includes={includes} />}</Answer>
    </Section>
  );
}
