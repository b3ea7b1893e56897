import { isValidElement, type VNode } from "preact";
import { useState } from "preact/hooks";
import { outage } from "../state/status";
import { ProblemNote } from "../ui/Answer";
import { Command } from "../ui/Command";
import type { Action } from "./action";
import { Input } from "./Input";
import { useTask } from "./task";

export function ActionForm({ action, close }: { action: Action; close?: () => void }) {
  const fields = Object.entries(action.fields ?? {});
  const [values, setValues] = useState(Object.fromEntries(fields.map(([name, field]) => [name, field.initial ?? ""])));
  const [typedName, setTypedName] = useState("");
  const [result, setResult] = useState<VNode>();
  const task = useTask();
  const risk = action.risk?.(values);
  const requiredName = risk ? (action.name ?? action.object) : action.destroys;

  function submit(event: Event) {
    event.preventDefault();
    task.run("Waiting for the cluster…", async () => {
      const answer = await action.run(values, task.setProgress);
      if (isValidElement(answer)) setResult(answer);
      else close?.();
    });
  }

  if (result) {
    return (
      <div class="stack">
        <div class="stack" role="alert">
          {result}
        </div>
        <div class="form-end">
          <button onClick={close}>Close</button>
        </div>
      </div>
    );
  }
  return (
    <form class="stack" onSubmit={submit}>
      <p class="muted">{action.effect}</p>
      <div class="fields">
        {fields.map(([name, field]) => (
          <Input {...field} value={values[name] ?? ""} onValue={(value) => setValues({ ...values, [name]: value })} />
        ))}
      </div>
      {action.preview?.(values)}
      {risk && (
        <p class="note warn" role="status">
          {risk}
        </p>
      )}
      {requiredName && <Input label={`Type ${requiredName} to confirm`} value={typedName} onValue={setTypedName} />}
      <Command args={action.command(values)} />
      <ProblemNote problem={task.problem ?? outage.value} />
      <div class="form-end">
        <span class="muted" role="status">
          {task.progress}
        </span>
        {close && (
          <button type="button" onClick={close}>
            {task.progress ? "Close" : "Cancel"}
          </button>
        )}
        <button
          type="submit"
          class={requiredName ? "primary danger" : "primary"}
          disabled={!!task.progress || !!outage.value || (!!requiredName && typedName !== requiredName)}
        >
          {action.verb}
        </button>
      </div>
    </form>
  );
}
