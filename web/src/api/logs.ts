import { api } from "./client";
import { problemOf, type Problem } from "./problem";
import { repeat } from "./repeat";

/** Passes the end of a VM's log to write, and then all new output, until the result is called. */
export function followLog(
  request: { name: string; tailBytes: bigint },
  write: (data: Uint8Array) => Promise<unknown>,
  report: (problem?: Problem) => void,
) {
  let position = "";
  async function follow(signal: AbortSignal) {
    for await (const part of api.vm.streamVMLogs({ ...request, position }, { signal })) {
      signal.throwIfAborted();
      position = part.position || position;
      report();
      if (part.data.length) await write(part.data);
    }
  }
  return repeat(2000, follow, (error) => report(problemOf(error)));
}
