import { useEffect } from "preact/hooks";
import { api } from "../api/client";
import { EventTable } from "../lists/Events";
import { events, nodes, vms } from "../state/cluster";
import { useQuery } from "../state/query";
import { param } from "../state/route";
import { status } from "../state/status";
import { count, number } from "../text/format";
import { Answer } from "../ui/Answer";
import { Section } from "../ui/Section";
import { currentFilter, Filters, Legend } from "./Filters";
import { ForecastSummary, ForecastTable } from "./Forecast";
import { HostBox } from "./HostBox";
import { forgetPlaces, notePlaces } from "./motion";
import { arrange } from "./picture";
import { Survival } from "./Survival";

/** With more VMs than this, tiles are too small for names. */
const maxNamedTiles = 200;

export function Cluster() {
  const lose = param("lose");
  const forecast = useQuery(
    async (options) => (lose ? (await api.node.rehearseLoss({ names: [lose] }, options)).losses[0] : undefined),
    lose,
  );
  const filter = currentFilter();
  const boxes = arrange(nodes.value, vms.value, filter, forecast.data);
  const shown = boxes.reduce((sum, box) => sum + box.tiles.length, 0);
  const compact = shown > maxNamedTiles;
  notePlaces(boxes);
  useEffect(() => forgetPlaces, []);

  return (
    <>
      <section class="stack">
        <div class="title-row">
          <div class="words">
            <h1>Cluster</h1>
            <span class="muted">
              {count(nodes.value.length, "node")} · {filter && `${number(shown)} of `}
              {count(vms.value.length, "VM")}
            </span>
          </div>
          <Legend />
        </div>
        <Filters />
        {lose ? <Answer to={forecast}>{(loss) => <ForecastSummary loss={loss} />}</Answer> : <Survival />}
        <div class={vms.value.length > maxNamedTiles ? "hosts many" : "hosts"}>
          {boxes.map((box) => (
            <HostBox key={box.name} box={box} compact={compact} leader={status.value?.leader} />
          ))}
        </div>
        {!boxes.length && (
          <p class="empty">
            No VM matches. <a href="#/">Remove the filters</a>
          </p>
        )}
      </section>
      {forecast.data ? <ForecastTable loss={forecast.data} /> : <LatestEvents />}
    </>
  );
}

function LatestEvents() {
  return (
    <Section title="Latest events" tools={<a href="#/events">All events</a>}>
      <EventTable events={events.value.slice(-5)} />
    </Section>
  );
}
