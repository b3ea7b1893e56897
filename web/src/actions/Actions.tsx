import { signal } from "@preact/signals";
import { useLayoutEffect, useRef } from "preact/hooks";
import { hasRole, outage } from "../state/status";
import { titleOf, type Action } from "./action";
import { ActionForm } from "./ActionForm";

const chosen = signal<Action>();

/** The buttons for those actions that the role of the user allows. */
export function Actions({ of }: { of: (Action | false)[] }) {
  const allowed = of.filter((action): action is Action => action && hasRole(action.role));
  if (!allowed.length) return null;
  return (
    <div class="actions">
      {allowed.map((action) => (
        <button
          key={action.verb}
          class={action.destroys && "danger"}
          aria-label={titleOf(action)}
          title={typeof action.effect === "string" ? action.effect : undefined}
          aria-haspopup="dialog"
          disabled={!!outage.value}
          onClick={() => (chosen.value = action)}
        >
          {action.verb}
        </button>
      ))}
    </div>
  );
}

/** The form of the action whose button was pressed. */
export const ActionDialog = () => (chosen.value ? <Dialog key={chosen.value} action={chosen.value} /> : null);

function Dialog({ action }: { action: Action }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    dialog.current?.showModal();
    dialog.current?.querySelector<HTMLElement>("input, select, [type=submit]")?.focus();
  }, []);
  return (
    <dialog ref={dialog} aria-labelledby="action-title" onClose={() => (chosen.value = undefined)}>
      <h2 id="action-title">{titleOf(action)}</h2>
      <ActionForm action={action} close={() => dialog.current?.close()} />
    </dialog>
  );
}
