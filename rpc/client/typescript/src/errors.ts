import { Code, ConnectError } from "@connectrpc/connect";
import { ErrorSchema } from "./gen/blixard/v1/error_pb.js";

/** Returns the stable word for an error of the cluster, such as Conflict. Other errors have none. */
export const reasonOf = (error: unknown) => ConnectError.from(error).findDetails(ErrorSchema)[0]?.reason;

const connectionCodes = [Code.Unknown, Code.Canceled, Code.DeadlineExceeded];

/** Reports whether another server would return the same error. */
export function isRefusal(error: unknown) {
  const { code } = ConnectError.from(error);
  return code !== Code.Unavailable && (!!reasonOf(error) || !connectionCodes.includes(code));
}
