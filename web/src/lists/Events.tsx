import type { Event } from "@api/event";
import type { Tone } from "../model/vm";
import { events, nodes } from "../state/cluster";
import { param } from "../state/route";
import { codeText, time, userText } from "../text/format";
import { flag } from "../text/shell";
import { Badge } from "../ui/Badge";
import { hostLink, vmLink } from "../ui/links";
import { Choice, Search } from "../ui/Params";
import { Page } from "../ui/Section";
import { Table } from "../ui/Table";

export function Events() {
  const node = param("node");
  const search = param("q").toLowerCase();
  const matches = (e: Event) =>
    (!node || e.node === node) &&
    `${e.type} ${titleOf(e)} ${e.vm} ${e.node} ${e.message} ${e.principal} ${userText(e.principal)}`
      .toLowerCase()
      .includes(search);
  return (
    <Page title="Events" command={["events", "--follow", ...flag("--node", node)]}>
      <div class="filters" role="search">
        <Search label="Search events" />
        <Choice name="node" label="Node" none="All nodes" options={nodes.value.map(({ name }) => name)} />
      </div>
      <EventTable events={events.value.filter(matches)} />
    </Page>
  );
}

/** The events whose types are terms of the protocol. */
const titles = new Map([
  ["HostEpoch", "Host started"],
  ["HostSuspect", "Host unreachable"],
  ["HostFenced", "Host lost"],
  ["VMEntered", "VM accessed"],
  ["VMReleased", "VM left host"],
]);

const titleOf = ({ type }: Event) => titles.get(type) ?? codeText(type);

function toneOf({ type }: Event): Tone {
  if (/Fail|Lost|Fenced|Unhealthy|Crash|Missing|GivenUp/.test(type)) return "bad";
  if (/Suspect|Unreachable|Absent|Unschedulable|Dropped|Not[A-Z]|Disks(Orphaned|Replaced)|HostCloned/.test(type))
    return "warn";
  return /Running|Started|Healthy|Ready|Found|Responding|Recovered|Resumed|Migrated|CopyAdded/.test(type)
    ? "good"
    : "idle";
}

/** Events, with the newest on top. */
export function EventTable({ events, ofOneVM }: { events: Event[]; ofOneVM?: boolean }) {
  return (
    <Table
      label="Events"
      rows={events.toReversed()}
      keyOf={(e) => `${e.revision} ${e.type} ${e.vm} ${e.message}`}
      empty="No events."
      wide="Message"
      columns={{
        Time: (e) => <span class="muted">{time(e.time)}</span>,
        Event: (e) => <Badge tone={toneOf(e)} text={titleOf(e)} />,
        VM: (e) => (ofOneVM ? "" : vmLink(e.vm)),
        Node: (e) => hostLink(e.node),
        Message: (e) => e.message.replace(/\blocal\/[^/\s]+\/\d+/g, userText),
        User: (e) =>
          e.principal && (
            <span class="muted" title={e.principal}>
              {userText(e.principal)}
            </span>
          ),
      }}
    />
  );
}
