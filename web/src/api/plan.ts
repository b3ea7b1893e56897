import type { VMChangeSchema } from "@api/vm";
import type { MessageInitShape } from "@bufbuild/protobuf";
import type { CallOptions } from "@connectrpc/connect";
import { api } from "./client";
import { Refusal } from "./problem";

/** Tries one change without making it, and throws its refusal. */
export async function tryChange(request: MessageInitShape<typeof VMChangeSchema>["request"], options: CallOptions) {
  const [outcome] = (await api.vm.planVMs({ changes: [{ request }] }, options)).outcomes;
  if (outcome?.refusal) throw new Refusal(outcome.refusal);
  return outcome;
}
