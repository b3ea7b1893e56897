import { HealthState, type VM } from "@api/vm";
import { isHeldUp, isRunning } from "../model/vm";
import { sentence } from "../text/format";
import { plain } from "../text/plain";
import { Prose } from "../ui/Prose";
import { findsNoHost, isRetrying, lacksData } from "./outlook";

/** Why a VM does not work, and what happens next. */
export function Cause({ vm }: { vm: VM }) {
  const { message = "", health, healthMessage = "", lastFailure, finished } = vm.status ?? {};
  if (findsNoHost(vm))
    return <>No host fits. The VM starts as soon as one does, and its placement shows what each lacks.</>;
  if (lacksData(vm)) return <Prose text={`${sentence(message)} If the data are lost, restore a backup.`} />;
  if (isHeldUp(vm)) return <Prose text={sentence(message)} />;

  if (isRunning(vm) && !isRetrying(vm)) {
    const report = health === HealthState.UNHEALTHY ? healthMessage : message;
    return (
      <>
        It runs, but reports <Quote text={report} />. Its last output may show the cause.
      </>
    );
  }

  const failure = isRetrying(vm) && lastFailure ? lastFailure.message : message;
  const next = finished
    ? "Blixard does not start it again. Mend the cause, and then start it."
    : "Blixard keeps trying to start it.";
  return (
    <>
      It has failed with <Quote text={failure} />. {next}
    </>
  );
}

/** The first line of a text that a guest may have chosen, which must not look like the advice of Blixard. */
function Quote({ text }: { text: string }) {
  return <q>{plain(text).split("\n")[0]}</q>;
}
