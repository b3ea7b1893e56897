// The alerts that fire. Pending ones are left out, because each deploy and restart has some.
import type { Alert } from "@api/alert";
import { signal } from "@preact/signals";
import { api } from "../api/client";
import { repeat } from "../api/repeat";
import { timeoutMs } from "./query";
import { alertSubjects } from "./standing";

/** The last answer. This is undefined until the first one. */
export const alerts = signal<Alert[]>();

/** The last call has failed, so other alerts may fire by now. */
export const areAlertsUnknown = signal(false);

function publish(firing: Alert[]) {
  alerts.value = firing;
  areAlertsUnknown.value = false;

  // A new set would render all tiles again.
  const subjects = new Set(firing.map((alert) => alert.subject));
  if ([...subjects].join() !== [...alertSubjects.peek()].join()) alertSubjects.value = subjects;
}

export function followAlerts() {
  async function readAlerts(signal: AbortSignal) {
    const list = await api.alert.listAlerts({}, { signal, timeoutMs });
    publish(list.alerts.filter((alert) => !alert.pending));
  }
  repeat(3000, readAlerts, () => (areAlertsUnknown.value = true));
}
