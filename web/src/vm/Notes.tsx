import { MigrationState, type VM } from "@api/vm";
import { AbsentNode } from "../incident/AbsentNode";
import { Cause } from "../incident/Cause";
import { findsNoHost, isRetrying } from "../incident/outlook";
import { hostOf, isMoving, isRunning, isUp, vmNameOf, vmState, type Tone } from "../model/vm";
import { findVM } from "../state/cluster";
import { absentNodes } from "../state/nodes";
import { outage } from "../state/status";
import { bytes } from "../text/format";
import { plain } from "../text/plain";
import { Prose } from "../ui/Prose";

/** All that is unusual about a VM. */
export function Notes({ vm }: { vm: VM }) {
  const absentHost = absentNodes.value.find((node) => node.name === hostOf(vm));
  if (absentHost && !outage.value) return <AbsentNode node={absentHost} vms={[findVM(vmNameOf(vm)) ?? vm]} />;

  const notes = [...notesOf(vm)].map(
    ([tone, text, quotesGuest = false]) =>
      text && (
        <li class={tone}>
          <Prose text={text} quotesGuest={quotesGuest} />
        </li>
      ),
  );
  return (
    <>
      {isStuck(vm) && (
        <p class="note bad">
          <Cause vm={vm} />
          <MoreLines of={vm.status?.message || vm.status?.healthMessage || ""} />
        </p>
      )}
      <ul class="remarks">{notes.filter(Boolean)}</ul>
    </>
  );
}

const isStuck = (vm: VM) => vmState(vm).tone === "bad" || findsNoHost(vm) || isRetrying(vm);

/** The lines of a message after its first, such as the error of a hypervisor. */
function MoreLines({ of }: { of: string }) {
  const lines = of.split("\n").slice(1);
  return lines.length ? <code>{plain(`\n${lines.join("\n")}`)}</code> : null;
}

function* notesOf(vm: VM): Generator<[tone: Tone, text: string | undefined, quotesGuest?: boolean]> {
  const { status } = vm;
  if (!status) return;
  const { migration: move, boot } = status;
  const isSaidElsewhere = isStuck(vm) || status.reason === "Booting";
  if (!isUp(vm) && !isSaidElsewhere) yield [vmState(vm).tone, status.message];
  if (boot?.failedUnits.length) yield ["warn", `Failed units: ${boot.failedUnits.join(", ")}`, true];
  if (boot?.missingAddresses.length) yield ["warn", `Missing addresses: ${boot.missingAddresses.join(", ")}`, true];
  if (move && isMoving(vm))
    yield ["busy", `The VM moves from ${move.from} to ${move.to}: ${bytes(move.sentBytes)} sent.`];
  if (move?.state === MigrationState.SWITCHED) yield ["idle", `The VM has moved. ${move.from} has yet to clean up.`];
  if (move?.state === MigrationState.CANCELLING)
    yield ["warn", `The last move was not completed: ${move.message}. ${move.to} has yet to clean up.`];
  if (move?.state === MigrationState.FAILED) yield ["warn", `The last move was not completed: ${move.message}`];
  const hasNewSpec = isRunning(vm) && status.generation < vm.generation;
  if (hasNewSpec) yield ["idle", "The spec has changed since the last start. A restart applies all of it."];
  for (const { port, node, program } of status.portConflicts)
    yield ["warn", `Port ${port} of ${node} is used by ${program}.`];
  for (const disk of status.disks) yield ["bad", disk.missing && `Disk ${disk.name}: ${disk.missing}`];
  // The note on the spec covers a growth. One more vCPU also adds memory, for the kernel of a container image.
  const growsAtStart = hasNewSpec && (status.memoryBytes ?? 0n) < (vm.effectiveSpec?.memoryBytes ?? 0n);
  if (!growsAtStart) yield ["warn", status.memoryMessage && `Memory: ${status.memoryMessage}.`];
  yield ["bad", status.build?.message, true];
}
