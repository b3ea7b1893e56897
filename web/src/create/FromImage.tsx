import { Role } from "@api/access";
import { ErrorSchema } from "@api/error";
import { PullPolicy } from "@api/image";
import { RestartPolicy } from "@api/spec";
import { Code, ConnectError } from "@connectrpc/connect";
import { action } from "../actions/action";
import { ActionForm } from "../actions/ActionForm";
import { pull, useImages } from "../actions/image";
import { api } from "../api/client";
import { problemOf } from "../api/problem";
import { watchReaches } from "../state/cluster";
import { createFromFileURL, path, vmURL } from "../state/route";
import { hasRole } from "../state/status";
import { MiB } from "../text/format";
import { flag } from "../text/shell";

export function FromImage() {
  const known = useImages().data?.flatMap((image) => image.spec?.container?.references ?? []) ?? [];
  return (
    <div class="panel narrow stack">
      <ActionForm action={runImage(known)} />
      <p class="muted">
        For a command, environment variables or volumes,{" "}
        {hasRole(Role.ADMIN) && (
          <>
            <a href={createFromFileURL}>paste a file</a> or{" "}
          </>
        )}
        extend the command line above.
      </p>
    </div>
  );
}

/** Replaces the advice to add a command, for which the form has no field. */
function explainMissingCommand(error: unknown): never {
  const { field, message } = problemOf(error);
  if (field !== "spec.image.args") throw error;
  const advice = `add a command to the command line above${hasRole(Role.ADMIN) ? ", or paste a file that has one" : ""}`;
  throw new ConnectError(message, Code.InvalidArgument, undefined, [{ desc: ErrorSchema, value: { message, advice } }]);
}

const runImage = (suggestions: string[]) =>
  action({
    verb: "Create VM",
    object: "from an image",
    role: Role.EDITOR,
    effect: "The image runs in a VM with its own kernel, on a host that Blixard chooses.",
    fields: {
      image: { label: "Image", required: true, placeholder: "nginx:1.29", suggestions },
      name: { label: "Name", required: true, placeholder: "web" },
      memory: { label: "Memory in MiB", type: "number", initial: "512" },
      port: {
        label: "Published port",
        placeholder: "8080:80",
        pattern: "\\d{1,5}:\\d{1,5}",
        hint: "Optional, as HOST:GUEST.",
      },
    },
    command: ({ image, name, memory, port }) => [
      "run",
      "-dit",
      "--restart=always",
      ...flag("--name", name),
      "-m",
      `${memory}m`,
      ...flag("-p", port),
      image || "IMAGE",
    ],
    async run({ image, name, memory, port }, progress) {
      const [hostPort, guestPort] = port.split(":").map(Number);
      await pull(image, PullPolicy.MISSING, progress);
      const vm = await api.vm
        .createVM({
          name,
          spec: {
            // Without a terminal, an image whose program is a shell would end at once.
            source: { case: "image", value: { reference: image, terminal: true, keepInput: true } },
            memoryBytes: BigInt(memory) * MiB,
            interfaces: port ? [{ ports: [{ hostPort, guestPort }] }] : [],
            restartPolicy: RestartPolicy.ALWAYS,
            stopGrace: { seconds: 10n },
          },
        })
        .catch(explainMissingCommand);
      await watchReaches(vm.revision);
      if (path.value === "create") location.hash = vmURL(name);
    },
  });
