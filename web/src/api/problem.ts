import { ErrorSchema } from "@api/error";
import { Code, ConnectError } from "@connectrpc/connect";

export interface Problem {
  message: string;
  advice?: string;
}

/** A problem that the page has found itself, or in the answer to a call. */
export class Refusal extends Error {
  constructor(readonly problem: Problem) {
    super(problem.message);
  }
}

/** Returns an error in the words of the cluster. */
export function problemOf(thrown: unknown): Problem {
  if (thrown instanceof Refusal) return thrown.problem;

  const error = ConnectError.from(thrown);
  if (error.cause instanceof TypeError) {
    return { message: "The command 'blixard web' does not respond", advice: "run 'blixard web' again" };
  }
  return error.findDetails(ErrorSchema)[0] ?? connectionProblem(error) ?? { message: error.rawMessage };
}

/** Replaces the text of a failed connection to a node. The text of a TLS error is kept, because it names the cause. */
function connectionProblem({ code, rawMessage }: ConnectError): Problem | undefined {
  if ((code !== Code.Unavailable && code !== Code.DeadlineExceeded) || /x509|tls/i.test(rawMessage)) return undefined;
  return /\bunix\b/.test(rawMessage)
    ? { message: "The node on this machine does not respond", advice: "start the node, and the page reconnects" }
    : {
        message: "The cluster does not respond",
        advice: "check that its servers run, and that this machine reaches them",
      };
}
