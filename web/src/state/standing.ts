// What changes the shown state of every VM and node. This file has no imports of the API, so the model can use it.
import { signal } from "@preact/signals";

/** The cluster has no quorum or does not respond, so nobody can tell what runs now. */
export const isStale = signal(false);

/** The subjects of the alerts that fire, such as vm/db or volume/data. */
export const alertSubjects = signal(new Set<string>());
