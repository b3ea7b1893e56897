// The view and its filters are in the fragment of the URL, such as #/vms/web/logs or #/?host=n1.
import { computed, signal } from "@preact/signals";

const hash = signal(location.hash);
addEventListener("hashchange", () => (hash.value = location.hash));

export const path = computed(() => hash.value.match(/^#\/([^?]*)/)?.[1] ?? "");
const params = computed(() => new URLSearchParams(hash.value.split("?")[1]));

export const param = (name: string) => params.value.get(name) ?? "";

export function setParam(name: string, value: string) {
  const next = new URLSearchParams(params.value);
  if (value) next.set(name, value);
  else next.delete(name);
  history.replaceState(null, "", `#/${path.value}${next.size ? "?" : ""}${next}`);
  hash.value = location.hash;
}

export const createFromFileURL = "#/create/file";
export const vmURL = (name: string, tab = "") => `#/vms/${encodeURIComponent(name)}${tab && "/"}${tab}`;
export const clusterURL = (params: Record<string, string>) => `#/?${new URLSearchParams(params)}`;
export const nodeURL = (name: string) => `#/nodes/${encodeURIComponent(name)}`;
export const projectURL = (name: string) => `#/projects/${encodeURIComponent(name)}`;
