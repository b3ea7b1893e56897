import { LossOutcome, type LossVM } from "@api/node";
import { hasDataDisks } from "../model/vm";
import { vms } from "../state/cluster";

/** Reports whether a VM would restart without more than the writable layer of its container image. */
export function losesData(fate: LossVM) {
  if (fate.outcome !== LossOutcome.RESTARTS_EMPTY) return false;
  const vm = vms.value.find(({ name }) => name === fate.vm);
  return !vm || hasDataDisks(vm);
}
