import { Role } from "@api/access";
import { PullPolicy } from "@api/image";
import type { CreateVMRequest } from "@api/vm";
import type { Volume } from "@api/volume";
import type { CallOptions } from "@connectrpc/connect";
import { action, identity, type Field } from "../actions/action";
import { ActionForm } from "../actions/ActionForm";
import { pull, useImages } from "../actions/image";
import { useNetworks } from "../actions/network";
import { listVolumes } from "../actions/volume";
import { api } from "../api/client";
import { Refusal } from "../api/problem";
import { nodes, watchReaches } from "../state/cluster";
import { path, vmURL } from "../state/route";
import { hasRole } from "../state/status";
import { bytes } from "../text/format";
import { commandFor, newVolumeBytes, requestFor, type FieldName } from "./request";

interface Plan {
  request: CreateVMRequest;
  newVolumes: string[];
  host: string;
}

export function FromImage() {
  const create = action<FieldName, Plan>({
    verb: "Create VM",
    object: "from an image",
    role: Role.EDITOR,
    effect: "The image runs in a VM with its own kernel, on a host that Blixard chooses.",
    fields: useFields(),
    command: commandFor,
    plan: async (values, options) => plan(requestFor(values), options),
    preview: (plan) => <Steps {...plan} />,

    async run({ image }, report, plan) {
      await pull(image, PullPolicy.MISSING, report.progress);
      const vm = await createWithVolumes(plan);
      await watchReaches(vm.revision);
      if (path.value === "create") location.hash = vmURL(vm.name);
    },
  });

  return (
    <div class="panel narrow">
      <ActionForm action={create} />
    </div>
  );
}

function useFields(): Record<FieldName, Field> {
  const images = useImages().data?.flatMap((image) => image.spec?.container?.references ?? []);
  const networks = useNetworks().data?.filter((network) => !network.project || hasRole(Role.ADMIN)) ?? [];
  const hostCount = nodes.value.filter((node) => node.status?.host).length;

  return {
    image: { label: "Image", required: true, placeholder: "postgres:17", suggestions: images ?? [] },
    name: { label: "Name", required: true, placeholder: "db" },
    memory: { label: "Memory in MiB", type: "number", initial: "512" },
    cpus: { label: "vCPUs", type: "number", initial: "1" },
    variables: {
      label: "Variables",
      type: "lines",
      placeholder: "POSTGRES_PASSWORD=example",
      hint: "One on each line, as NAME=VALUE.",
    },
    volumes: {
      label: "Volumes",
      type: "lines",
      placeholder: "data:/var/lib/postgresql/data",
      hint: "One on each line. A missing volume is created.",
    },
    ports: { label: "Published ports", placeholder: "5432:5432", hint: "As HOST:GUEST, with spaces between them." },
    command: { label: "Command", placeholder: "That of the image" },
    network: {
      label: "Network",
      placeholder: "default",
      options: networks.map((network) => network.name).filter((name) => name !== "default"),
      hint: "The VMs of a network reach each other by name.",
    },
    copies: {
      label: "Copies",
      placeholder: "The default of the cluster",
      options: ["1", "2", "3"].slice(0, hostCount),
      hint: "With two, the data survive the loss of a host.",
    },
  };
}

const volumeRequest = (name: string) => ({ name, spec: { sizeBytes: newVolumeBytes } });

async function plan(request: CreateVMRequest, options: CallOptions): Promise<Plan> {
  const missing = new Set(request.spec?.volumes.map((mount) => mount.volume));
  for (const existing of await listVolumes(options)) missing.delete(existing.name);
  const newVolumes = [...missing];

  const changes = [
    ...newVolumes.map((name) => ({ request: { case: "createVolume" as const, value: volumeRequest(name) } })),
    { request: { case: "create" as const, value: request } },
  ];
  const { outcomes } = await api.vm.planVMs({ changes, beforeUpload: true }, options);

  for (const { refusal, noHostReason } of outcomes) {
    if (refusal) throw new Refusal(refusal);
    if (noHostReason) throw new Refusal({ message: `no host can run the VM: ${noHostReason}` });
  }
  return { request, newVolumes, host: outcomes.at(-1)?.node ?? "" };
}

function Steps({ request, newVolumes, host }: Plan) {
  return (
    <ul class="steps" aria-label="Plan">
      {request.spec?.volumes.map(({ volume }) => (
        <li>
          The volume {volume}{" "}
          {newVolumes.includes(volume) ? `is created with ${bytes(newVolumeBytes)}` : "exists, and keeps its data"}.
        </li>
      ))}
      <li>The VM fits on {host}.</li>
    </ul>
  );
}

/** Creates the VM and its missing volumes, or leaves none of them. */
async function createWithVolumes({ request, newVolumes }: Plan) {
  const created: Volume[] = [];
  try {
    for (const name of newVolumes) created.push(await api.volume.createVolume(volumeRequest(name)));
    return await api.vm.createVM(request);
  } catch (error) {
    // If only the answer was lost, the VM uses the volumes, and the cluster refuses this.
    await Promise.allSettled(created.map((volume) => api.volume.deleteVolume(identity(volume))));
    throw error;
  }
}
