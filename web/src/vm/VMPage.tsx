import type { VM } from "@api/vm";
import { useRef, useState } from "preact/hooks";
import { Actions } from "../actions/Actions";
import { Input } from "../actions/Input";
import { vmActions } from "../actions/vm";
import { allPages, api } from "../api/client";
import { EventTable } from "../lists/Events";
import { Logs } from "../logs/Logs";
import { hasGuest, isContainer, isNixOS, isPod, vmNameOf, vmState } from "../model/vm";
import { findVM } from "../state/cluster";
import { editorOf, useGuards } from "../state/guards";
import { useQuery } from "../state/query";
import { vmURL } from "../state/route";
import { hasRole } from "../state/status";
import { Console, Shell } from "../terminal/Terminal";
import { capitalize } from "../text/format";
import { flag } from "../text/shell";
import { Answer } from "../ui/Answer";
import { projectLink, vmLink } from "../ui/links";
import { Headline, Page, Section } from "../ui/Section";
import { Tabs } from "../ui/Tabs";
import { Notes } from "./Notes";
import { Overview } from "./Overview";
import { Placement } from "./Placement";
import { Snapshots } from "./Snapshots";
import { Specs } from "./Specs";

export function VMPage({ name, tab }: { name: string; tab: string }) {
  const vm = findVM(name);
  const lastShown = useRef("");
  if (vm) lastShown.current = name;
  if (vm) return <Existing key={vm.uid + name} vm={vm} tab={tab} />;
  return (
    <Page title={name}>
      <p class="empty">
        {lastShown.current === name ? "The VM was deleted." : "The cluster has no VM with this name."}{" "}
        <a href="#/">Show all VMs</a>
      </p>
    </Page>
  );
}

function tabsOf(vm: VM) {
  // A pod has no program of its own, so users enter its containers.
  const mayEnter = hasRole(editorOf(vm)) && !isPod(vm);
  if (isContainer(vm)) return mayEnter ? ["", "shell", "logs"] : ["", "logs"];
  return ["", ...(mayEnter ? ["shell", "console"] : []), "logs", "events", "placement", "spec", "snapshots"];
}

function Kind({ vm }: { vm: VM }) {
  const project = vm.project && <> in the project {projectLink(vm.project)}</>;
  if (isContainer(vm))
    return (
      <>
        Container of the pod {vmLink(vmNameOf(vm))}
        {project}
      </>
    );
  return (
    <>
      {isPod(vm) ? "Pod" : "VM"}
      {project}
    </>
  );
}

function Existing({ vm, tab }: { vm: VM; tab: string }) {
  useGuards([vmNameOf(vm)]);
  const tabs = tabsOf(vm);
  const shown = tabs.includes(tab) ? tab : "";
  // The shell continues while another tab of the VM is shown.
  const hasShell = useRef(false);
  hasShell.current ||= shown === "shell";
  const [clicks, setClicks] = useState(0);
  const visit = `${shown} ${clicks}`;
  const isOffered = (tab: string) => hasGuest(vm) || tab === shown || !["shell", "console"].includes(tab);

  return (
    <>
      <div class="stack">
        <Headline title={vm.name} kind={<Kind vm={vm} />} state={vmState(vm)}>
          <Actions of={vmActions(vm)} />
        </Headline>
        <Notes vm={vm} />
        <Tabs
          label="VM"
          links={tabs.filter(isOffered).map((tab) => [capitalize(tab || "overview"), vmURL(vm.name, tab)])}
          current={vmURL(vm.name, shown)}
          onChoose={() => setClicks(clicks + 1)}
        />
      </div>
      {hasShell.current && (
        <div hidden={shown !== "shell"}>
          <Shell vm={vm} visit={visit} />
        </div>
      )}
      {shown === "" && <Overview vm={vm} />}
      {shown === "console" && <Console vm={vm} visit={visit} />}
      {shown === "logs" && <LogsTab vm={vm} />}
      {shown === "events" && <Events vm={vm} />}
      {shown === "placement" && <Placement vm={vm} />}
      {shown === "spec" && <Specs vm={vm} />}
      {shown === "snapshots" && <Snapshots vm={vm} />}
    </>
  );
}

function LogsTab({ vm }: { vm: VM }) {
  const [build, setBuild] = useState("");
  return (
    <Section
      title="Logs"
      command={["logs", "--follow", ...flag("--build", !!build), vm.name]}
      tools={isNixOS(vm) && <Input type="checkbox" label="Log of the build" value={build} onValue={setBuild} />}
    >
      <Logs vms={[vm]} build={!!build} />
    </Section>
  );
}

function Events({ vm }: { vm: VM }) {
  const query = useQuery((options) =>
    allPages(
      (pageToken) => api.event.listEvents({ vmUid: vm.uid, pageToken }, options),
      (page) => page.events,
    ),
  );
  return (
    <Section title="Events" command={["events", "--vm", vm.name]}>
      <Answer to={query}>{(events) => <EventTable events={events} ofOneVM />}</Answer>
    </Section>
  );
}
