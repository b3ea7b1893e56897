import type { Loss } from "@api/node";
import { useEffect } from "preact/hooks";
import { api } from "../api/client";
import { Incidents } from "../incident/Incidents";
import { EventTable } from "../lists/Events";
import { events, nodes, vms } from "../state/cluster";
import { useQuery } from "../state/query";
import { param } from "../state/route";
import { status } from "../state/status";
import { count, number } from "../text/format";
import { Answer } from "../ui/Answer";
import { Section } from "../ui/Section";
import { VMTable } from "../vm/VMTable";
import { currentFilter, Filters, Legend, showsTable } from "./Filters";
import { ForecastSummary, ForecastTable } from "./Forecast";
import { HostBox } from "./HostBox";
import { forgetPlaces, notePlaces } from "./motion";
import { arrange, type Filter } from "./picture";
import { Survival } from "./Survival";

/** With more VMs than this, tiles are too small for names. */
const maxNamedTiles = 200;

export function Cluster() {
  const lose = showsTable() ? "" : param("lose");
  const forecast = useQuery(
    async (options) => (lose ? (await api.node.rehearseLoss({ names: [lose] }, options)).losses[0] : undefined),
    lose,
  );
  const filter = currentFilter();
  const shown = filter ? vms.value.filter(filter.matches) : vms.value;

  return (
    <>
      <section class="stack">
        <div class="title-row">
          <div class="words">
            <h1>Cluster</h1>
            <span class="muted">
              {count(nodes.value.length, "node")} · {filter && `${number(shown.length)} of `}
              {count(vms.value.length, "VM")}
            </span>
          </div>
          <Legend />
        </div>
        <Incidents />
        <Filters />
        {lose ? <Answer to={forecast}>{(loss) => <ForecastSummary loss={loss} />}</Answer> : <Survival />}
        {showsTable() ? (
          <VMTable vms={shown} />
        ) : (
          <Hosts filter={filter} loss={forecast.data} compact={shown.length > maxNamedTiles} />
        )}
      </section>
      {forecast.data ? <ForecastTable loss={forecast.data} /> : <LatestEvents />}
    </>
  );
}

function Hosts({ filter, loss, compact }: { filter?: Filter; loss?: Loss; compact: boolean }) {
  const boxes = arrange(nodes.value, vms.value, filter, loss);
  notePlaces(boxes);
  useEffect(() => forgetPlaces, []);

  if (!boxes.length) {
    return (
      <p class="empty">
        No VM matches. <a href="#/">Remove the filters</a>
      </p>
    );
  }
  return (
    <div class={vms.value.length > maxNamedTiles ? "hosts many" : "hosts"}>
      {boxes.map((box) => (
        <HostBox key={box.name} box={box} compact={compact} leader={status.value?.leader} />
      ))}
    </div>
  );
}

function LatestEvents() {
  return (
    <Section title="Latest events" tools={<a href="#/events">All events</a>}>
      <EventTable events={events.value.slice(-5)} />
    </Section>
  );
}
