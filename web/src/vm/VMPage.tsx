import type { VM } from "@api/vm";
import { useRef, useState } from "preact/hooks";
import { Actions } from "../actions/Actions";
import { vmActions } from "../actions/vm";
import { allPages, api } from "../api/client";
import { EventTable } from "../lists/Events";
import { editorOf, vmState } from "../model/vm";
import { vms } from "../state/cluster";
import { useQuery } from "../state/query";
import { vmURL } from "../state/route";
import { hasRole } from "../state/status";
import { Console, Shell } from "../terminal/Terminal";
import { capitalize } from "../text/format";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { Page, Section } from "../ui/Section";
import { Tabs } from "../ui/Tabs";
import { Logs } from "./Logs";
import { Notes } from "./Notes";
import { Overview } from "./Overview";
import { Placement } from "./Placement";
import { useSamples } from "./samples";
import { Snapshots } from "./Snapshots";
import { Specs } from "./Specs";

export function VMPage({ name, tab }: { name: string; tab: string }) {
  const vm = vms.value.find((vm) => vm.name === name);
  const lastShown = useRef("");
  if (vm) lastShown.current = name;
  if (vm) return <Existing key={vm.uid} vm={vm} tab={tab} />;
  return (
    <Page title={name}>
      <p class="empty">
        {lastShown.current === name ? "The VM was deleted." : "The cluster has no VM with this name."}{" "}
        <a href="#/">Show all VMs</a>
      </p>
    </Page>
  );
}

function Existing({ vm, tab }: { vm: VM; tab: string }) {
  const samples = useSamples(vm.name);
  const mayEnter = hasRole(editorOf(vm));
  const tabs = ["", ...(mayEnter ? ["shell", "console"] : []), "logs", "events", "placement", "spec", "snapshots"];
  const shown = tabs.includes(tab) ? tab : "";
  // The shell continues while another tab of the VM is shown.
  const hasShell = useRef(false);
  hasShell.current ||= shown === "shell";
  const [clicks, setClicks] = useState(0);
  const visit = `${shown} ${clicks}`;
  return (
    <>
      <div class="stack">
        <div class="title-row">
          <div class="words">
            <h1>{vm.name}</h1>
            <span role="status" aria-label="State">
              <Badge {...vmState(vm)} />
            </span>
          </div>
          <Actions of={vmActions(vm)} />
        </div>
        <Notes vm={vm} />
        <Tabs
          label="VM"
          links={tabs.map((tab) => [capitalize(tab || "overview"), vmURL(vm.name, tab)])}
          current={vmURL(vm.name, shown)}
          onChoose={() => setClicks(clicks + 1)}
        />
      </div>
      {hasShell.current && (
        <div hidden={shown !== "shell"}>
          <Shell vm={vm} visit={visit} />
        </div>
      )}
      {shown === "" && <Overview vm={vm} samples={samples} />}
      {shown === "console" && <Console vm={vm} visit={visit} />}
      {shown === "logs" && <Logs vm={vm} />}
      {shown === "events" && <Events vm={vm} />}
      {shown === "placement" && <Placement vm={vm} />}
      {shown === "spec" && <Specs vm={vm} />}
      {shown === "snapshots" && <Snapshots vm={vm} />}
    </>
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
