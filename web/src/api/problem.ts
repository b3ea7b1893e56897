import { ErrorSchema } from "@api/error";
import { ConnectError } from "@connectrpc/connect";

export interface Problem {
  message: string;
  advice?: string;
  field?: string;
}

/** Returns an error in the words of the cluster. */
export function problemOf(thrown: unknown): Problem {
  const error = ConnectError.from(thrown);
  if (error.cause instanceof TypeError) {
    return { message: "The command 'blixard web' does not respond", advice: "run 'blixard web' again" };
  }
  return error.findDetails(ErrorSchema)[0] ?? { message: error.rawMessage };
}
