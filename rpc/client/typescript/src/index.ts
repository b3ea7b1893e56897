import type { DescService } from "@bufbuild/protobuf";
import { createClient } from "@connectrpc/connect";
import { isRefusal, reasonOf } from "./errors.js";
import { Kind, WatchService, type WatchResponse } from "./gen/blixard/v1/watch_pb.js";
import { Servers } from "./servers.js";
import { FailoverTransport, silenceMs } from "./transport.js";

export { reasonOf };

const kinds = {
  vms: Kind.VM,
  nodes: Kind.NODE,
  volumes: Kind.VOLUME,
  networks: Kind.NETWORK,
  snapshots: Kind.SNAPSHOT,
  images: Kind.IMAGE,
};

type Labels = Record<string, string>;

/**
 * Client calls the servers of a cluster. A call that gets no answer is repeated at the next
 * server. Changes have a request id, so the cluster executes a repeated one once.
 */
export class Client {
  readonly #transport: FailoverTransport;

  /**
   * Servers are HOST:PORT, or URLs (default: those in the token). The timeout is in milliseconds. The token is an
   * API token (default: BLIXARD_TOKEN). Node.js finds the cluster's CA in NODE_EXTRA_CA_CERTS.
   */
  constructor(servers: string[] = [], { timeout = 30_000, token = globalThis.process?.env.BLIXARD_TOKEN } = {}) {
    this.#transport = new FailoverTransport(new Servers(servers, token), timeout, token);
  }

  /** Returns the calls of a service, such as VMService of "blixard/v1/vm". fetch can't send streams. */
  service<Service extends DescService>(service: Service) {
    return createClient(service, this.#transport);
  }

  /**
   * Yields all resources of a kind, and again after each change, with the revision. After a
   * change of your own, ignore lists with a lower revision than its answer.
   */
  async *follow<List extends keyof typeof kinds>(list: List, { labels = {} as Labels } = {}) {
    for (;;) {
      const known = new Map<string, WatchResponse[List][number]>(); // by uid
      try {
        for await (const part of this.watch([kinds[list]], { labels })) {
          for (const { uid } of part.removed) known.delete(uid);
          for (const resource of part[list]) known.set(resource.uid, resource);
          if (part.revision) yield { revision: part.revision, resources: [...known.values()] };
        }
      } catch (error) {
        if (reasonOf(error) !== "Compacted") throw error;
      }
    }
  }

  /**
   * Yields what changed after a revision, and then every later change. After a break, the watch
   * continues at another server. An error with the reason Compacted means: list again.
   */
  async *watch(kinds: Kind[], { revision = 0n, labels = {} as Labels } = {}) {
    for (;;) {
      const call = new AbortController();
      const expectMessage = () => setTimeout(() => call.abort(), silenceMs);
      const step: WatchResponse[] = [];
      let timer = expectMessage();
      try {
        for await (const part of this.service(WatchService).watch(
          { kinds, revision, labels },
          { signal: call.signal },
        )) {
          clearTimeout(timer);
          step.push(part);
          if (part.revision) yield* step.splice(0);
          revision = part.revision || revision;
          timer = expectMessage();
        }
      } catch (error) {
        if (isRefusal(error)) throw error;
      } finally {
        clearTimeout(timer);
        call.abort();
      }
      await this.#transport.servers.advance();
    }
  }
}
