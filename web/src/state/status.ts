// What can't be watched: the quorum and the role of the user.
import { Role, type CheckAccessResponse } from "@api/access";
import type { ClusterStatus } from "@api/cluster";
import { computed, effect, signal } from "@preact/signals";
import { api } from "../api/client";
import { problemOf, type Problem } from "../api/problem";
import { repeat } from "../api/repeat";
import { watchState } from "./cluster";
import { isStale } from "./standing";

export const status = signal<ClusterStatus>();
export const user = signal<CheckAccessResponse>();
const statusProblem = signal<Problem>();

/** Why the page may be out of date. */
export const outage = computed<(Problem & { title: string }) | undefined>(() => {
  if (statusProblem.value) return { title: "No connection", ...statusProblem.value };
  if (status.value?.quorum === false)
    return { title: "No quorum", message: status.value.message.replace(/^There is no quorum: /, "") };
  if (watchState.value === "lost")
    return { title: "No connection", message: "No server sends the changes of the cluster" };
  return undefined;
});

const role = computed(() => user.value?.role ?? Role.NONE);

/** Reports whether the user has at least a role. */
export const hasRole = (least: Role) => role.value >= least;

export function followStatus() {
  effect(() => void (isStale.value = !!outage.value));

  async function readStatus(signal: AbortSignal) {
    status.value = (await api.cluster.getCluster({ rehearse: true }, { signal, timeoutMs: 12_000 })).status;
    statusProblem.value = undefined;
  }
  async function readUser(signal: AbortSignal) {
    user.value = await api.access.checkAccess({ verb: "view" }, { signal });
  }
  repeat(2000, readStatus, (error) => (statusProblem.value = problemOf(error)));
  repeat(5000, readUser, () => {}); // readStatus reports the same outage
}
