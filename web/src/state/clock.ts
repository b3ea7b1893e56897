import { signal } from "@preact/signals";

/** The time in milliseconds. A component that reads it is rendered each second. */
export const now = signal(Date.now());
setInterval(() => (now.value = Date.now()), 1000);
