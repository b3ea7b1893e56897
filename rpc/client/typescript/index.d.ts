import type { Methods, VM, WatchResponse } from "./api.js";

export * from "./api.js";

/** The cluster refuses a request. */
export class BlixardError extends Error {
  /** The code of Connect and gRPC, such as not_found. */
  code: string;
  /** One stable word, such as Conflict. */
  reason: string;
}

/**
 * Client calls the servers of a cluster. A call that gets no answer is repeated at the next
 * server. Changes have a request id, so the cluster executes a repeated one once.
 */
export class Client {
  /**
   * Servers are HOST:PORT, or URLs. The timeout is in milliseconds. The token is an API token
   * (default: BLIXARD_TOKEN). Node.js finds the cluster's CA in NODE_EXTRA_CA_CERTS.
   *
   * The default servers are those in the token. The client adds the servers that answers name, and
   * forgets removed ones. It keeps a given address that no answer has named, such as a load balancer's.
   */
  constructor(servers?: string[], options?: { timeout?: number; token?: string });
  /** The addresses that the client calls now. */
  servers: string[];
  /**
   * Yield all resources of a kind, and again after each change, with the revision. After a
   * change of your own, ignore lists with a lower revision than its answer.
   */
  follow(kind: "vm", options?: { labels?: Record<string, string> }): AsyncGenerator<{ revision: number; resources: VM[] }>;
  follow(kind: string, options?: { labels?: Record<string, string> }): AsyncGenerator<{ revision: number; resources: any[] }>;
  /**
   * Yield what changed after a revision, and then every later change. Kinds are vm, node,
   * volume, network, snapshot, image and event. After a break, the watch continues at another
   * server. BlixardError with the reason Compacted: list again.
   */
  watch(kinds: string[], options?: { revision?: number | string; labels?: Record<string, string> }): AsyncGenerator<WatchResponse>;
}
export interface Client extends Methods {}
