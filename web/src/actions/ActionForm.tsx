import { isValidElement, type VNode } from "preact";
import { useState } from "preact/hooks";
import { sleep } from "../api/repeat";
import { useAnswer } from "../state/query";
import { outage } from "../state/status";
import { Answer, ProblemNote } from "../ui/Answer";
import { Command } from "../ui/Command";
import { Log } from "../ui/Log";
import type { Action } from "./action";
import { Input } from "./Input";
import { useTask } from "./task";

interface Props {
  action: Action;
  close?: () => void;
}

/** A plan waits so long for the next key. */
const typingPauseMs = 350;

export function ActionForm({ action, close }: Props) {
  const loaded = useAnswer(async (options) => action.loadFields?.(options));
  if (!action.loadFields) return <Form action={action} close={close} />;
  if (loaded.data) return <Form action={{ ...action, fields: loaded.data }} close={close} />;

  return (
    <div class="stack">
      <Answer to={loaded}>{() => null}</Answer>
      <div class="form-end">
        <button onClick={close}>Cancel</button>
      </div>
    </div>
  );
}

/** Returns the plan of an action for the present values of its form. */
function usePlan(action: Action, values: Record<string, string>) {
  const [attempt, setAttempt] = useState(0);
  const isFilled = Object.entries(action.fields ?? {}).every(([name, field]) => {
    const isRequired = field.required || field.type === "number";
    return !isRequired || values[name];
  });
  const isWanted = !!action.plan && isFilled;

  const answer = useAnswer(
    async (options) => {
      if (!isWanted) return undefined;
      await sleep(typingPauseMs);
      options.signal?.throwIfAborted();
      return action.plan?.(values, options);
    },
    JSON.stringify([values, attempt]),
  );

  return { ...answer, isPending: isWanted && !answer.data && !answer.problem, retry: () => setAttempt(attempt + 1) };
}

function Form({ action, close }: Props) {
  const fields = Object.entries(action.fields ?? {});
  const [values, setValues] = useState(Object.fromEntries(fields.map(([name, field]) => [name, field.initial ?? ""])));
  const [typedName, setTypedName] = useState("");
  const [result, setResult] = useState<VNode>();
  const plan = usePlan(action, values);
  const task = useTask();

  const risk = plan.problem ? "" : action.risk?.(values, plan.data);
  const requiredName = risk ? (action.name ?? action.object) : action.destroys;
  const isConfirmed = !requiredName || typedName === requiredName;
  const lacksPlan = !!action.plan && !plan.data;
  const isBlocked = !!task.progress || !!outage.value || lacksPlan;
  const output = task.output && <Log label="Output of the command" text={task.output} />;

  function edit(name: string, value: string) {
    setValues({ ...values, [name]: value });
    task.forgetProblem();
  }

  function submit(event: Event) {
    event.preventDefault();
    task.run("Waiting for the cluster…", async (report) => {
      const answer = await action.run(values, report, plan.data);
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
        {output && (
          <details>
            <summary>Output of the command</summary>
            {output}
          </details>
        )}
        <div class="form-end">
          <button onClick={close}>Close</button>
        </div>
      </div>
    );
  }

  return (
    <form class="stack" onSubmit={submit}>
      <p class="muted">{action.effect}</p>
      <fieldset class="fields" disabled={!!task.progress}>
        {fields.map(([name, field]) => (
          <Input {...field} value={values[name] ?? ""} onValue={(value) => edit(name, value)} />
        ))}
      </fieldset>
      <div class="stack">{!!plan.data && action.preview?.(plan.data)}</div>
      {risk && (
        <p class="note warn" role="status">
          {risk}
        </p>
      )}
      {requiredName && <Input label={`Type ${requiredName} to confirm`} value={typedName} onValue={setTypedName} />}
      <Command args={action.command(values)} />
      {output}
      <ProblemNote problem={plan.problem ?? task.problem ?? outage.value} />
      <div class="form-end">
        <span class="muted" role="status">
          {plan.isPending ? "Checking…" : task.progress}
        </span>
        {plan.problem && (
          <button type="button" onClick={plan.retry}>
            Check again
          </button>
        )}
        {close && (
          <button type="button" onClick={close}>
            {task.progress ? "Close" : "Cancel"}
          </button>
        )}
        <button type="submit" class={requiredName ? "primary danger" : "primary"} disabled={isBlocked || !isConfirmed}>
          {action.verb}
        </button>
      </div>
    </form>
  );
}
