import { HealthState, MigrationState, type VM } from "@api/vm";
import { isMoving, isRunning, vmState, type Tone } from "../model/vm";
import { bytes } from "../text/format";
import { Prose } from "../ui/Prose";

/** All that is unusual about a VM. */
export function Notes({ vm }: { vm: VM }) {
  const notes = [...notesOf(vm)].map(
    ([tone, text]) =>
      text && (
        <li class={tone}>
          <Prose text={text} />
        </li>
      ),
  );
  return <ul class="remarks">{notes.filter(Boolean)}</ul>;
}

function* notesOf(vm: VM): Generator<[Tone, string | undefined]> {
  const { status } = vm;
  if (!status) return;
  const { migration: move, boot } = status;
  if (!isRunning(vm)) yield [vmState(vm).tone, status.message];
  if (status.health === HealthState.UNHEALTHY) yield ["bad", status.healthMessage];
  if (boot?.failedUnits.length) yield ["warn", `Failed units: ${boot.failedUnits.join(", ")}`];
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
  yield ["bad", status.build?.message];
}
