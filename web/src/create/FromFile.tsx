import type { PlanDeployResponse } from "@api/web";
import { signal } from "@preact/signals";
import { useState } from "preact/hooks";
import type { Reporter } from "../actions/action";
import { Input } from "../actions/Input";
import { useTask } from "../actions/task";
import { api } from "../api/client";
import { projectURL } from "../state/route";
import { flag } from "../text/shell";
import { ProblemNote } from "../ui/Answer";
import { Command } from "../ui/Command";
import { Log } from "../ui/Log";
import { Plan } from "./Plan";

const example = `services:
  web:
    image: nginx:1.29
    ports: ["8080:80"]`;

/** The input outlasts a visit to another view. */
const draft = signal({ text: "", project: "" });

const isCompose = (text: string) =>
  /^["']?(services|include)["']?\s*:/m.test(text) || /^\s*\{[^]*"services"\s*:/.test(text);

export function FromFile() {
  const [{ proposal, deployed }, setStage] = useState<{
    proposal?: PlanDeployResponse;
    deployed?: string;
  }>({});
  const task = useTask();
  const { text, project } = draft.value;
  const source = { text, project, compose: isCompose(text || example) };

  function edit(change: Partial<typeof draft.value>) {
    draft.value = { ...draft.value, ...change };
    setStage({});
  }

  function plan(event: Event) {
    event.preventDefault();
    setStage({});
    task.run("Planning…", async () => setStage({ proposal: await api.web.planDeploy({ source }) }));
  }

  async function deploy(report: Reporter) {
    setStage({});
    await report.follow(api.web.deploy({ source, accepted: proposal?.plan }));
    setStage({ deployed: proposal?.plan?.project });
  }

  return (
    <div class="columns">
      <form class="panel" onSubmit={plan}>
        <fieldset class="stack" disabled={!!task.progress}>
          <div class="field">
            <label for="text">Compose file or spec file</label>
            <textarea
              id="text"
              rows={16}
              wrap="off"
              required
              spellcheck={false}
              placeholder={example}
              value={text}
              onInput={(e) => edit({ text: e.currentTarget.value })}
            />
            <small>Pasted text can't use local files or environment variables.</small>
          </div>
          <Input
            label="Project"
            required
            placeholder="shop"
            hint="A later deploy with this name updates the same VMs."
            value={project}
            onValue={(project) => edit({ project })}
          />
          <Command
            args={["deploy", "-f", source.compose ? "compose.yaml" : "vms.blixard.yaml", ...flag("--project", project)]}
          />
          <div class="form-end">
            <button class={proposal ? undefined : "primary"}>Show plan</button>
          </div>
        </fieldset>
      </form>
      <div class="stack" aria-live="polite">
        {proposal?.plan && (
          <Plan plan={proposal.plan} obstacle={proposal.obstacle} onAccept={() => task.run("Deploying…", deploy)} />
        )}
        {task.output && <Log label="Output of the deploy" text={task.output} />}
        {deployed && (
          <p class="note good">
            The deploy is complete. <a href={projectURL(deployed)}>Show the project</a>
          </p>
        )}
        <ProblemNote problem={task.problem} />
        {!proposal && !deployed && !task.problem && (
          <p class="empty">{task.progress || "The plan appears here. Nothing changes until you accept it."}</p>
        )}
      </div>
    </div>
  );
}
