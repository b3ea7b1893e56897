import type { Alert } from "@api/alert";
import { alerts, areAlertsUnknown } from "../state/alerts";
import { outage } from "../state/status";
import { count, sentence } from "../text/format";
import { Badge } from "../ui/Badge";
import { Prose } from "../ui/Prose";

const maxAlerts = 20;

/** The alerts that fire, each with its next step. */
export function Alerts() {
  const firing = alerts.value ?? [];
  if (!firing.length) return null;

  return (
    <section class="incident bad" aria-label="Alerts">
      <h2>{count(firing.length, "alert")}</h2>
      {areAlertsUnknown.value && <p>This is the last answer. The present alerts are unknown.</p>}
      {firing.slice(0, maxAlerts).map((alert) => (
        <p key={`${alert.type} ${alert.subject}`}>
          <a href={pageOf(alert)}>{alert.type}</a>: <Prose text={sentence(alert.message)} quotesGuest />
          <br />
          <Prose text={sentence(`Next: ${alert.advice}`)} />
        </p>
      ))}
      {firing.length > maxAlerts && (
        <p>
          <Prose text={`There are ${firing.length - maxAlerts} more, which 'blixard alert list' shows.`} />
        </p>
      )}
    </section>
  );
}

/** Returns the view with the subject of an alert. */
function pageOf({ type, subject }: Alert) {
  const [kind, name = "", disk] = subject.split("/").map(encodeURIComponent);
  if (type.startsWith("Backup")) return "#/backups";
  if (kind === "node") return `#/nodes/${name}`;
  if (kind === "vm" || (kind === "volume" && disk && type.startsWith("Volume"))) return `#/vms/${name}`;
  return kind === "volume" ? "#/volumes" : "#/events";
}

/** The number of alerts, for the header of every view. */
export function AlertCount() {
  const firing = alerts.value?.length;
  if (outage.value) return null;
  if (areAlertsUnknown.value) return <Badge tone="warn" text="Alerts unknown" />;
  if (!firing) return null;
  return (
    <a href="#/">
      <Badge tone="bad" text={count(firing, "alert")} />
    </a>
  );
}
