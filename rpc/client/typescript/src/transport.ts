import { createClient, type Transport } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { isRefusal, reasonOf } from "./errors.js";
import { ClusterService } from "./gen/blixard/v1/cluster_pb.js";
import type { Servers } from "./servers.js";

/** How long a server may send nothing. A watch gets a message at least every 10 s. */
export const silenceMs = 12_000;

/** A transport that gives each change a request id, and repeats unary calls at the next server. */
export class FailoverTransport implements Transport {
  #revision = 0n;
  readonly #token?: string;

  constructor(
    readonly servers: Servers,
    readonly timeoutMs: number,
    token?: string,
  ) {
    this.#token = token;
  }

  unary: Transport["unary"] = async (method, signal, timeoutMs = this.timeoutMs, header, input, values) => {
    const deadline = Date.now() + timeoutMs;
    const needsId = "requestId" in method.input.field && !(input as { requestId?: string }).requestId;
    let requestId: string | undefined;
    let mayBeExecuted = false;
    for (;;) {
      if (needsId) requestId ??= await this.#newRequestId();
      const server = this.servers.current;
      try {
        const message = needsId ? { ...input, requestId } : input;
        return await this.#to(server).unary(method, signal, Math.min(timeoutMs, silenceMs), header, message, values);
      } catch (error) {
        if (signal?.aborted || Date.now() > deadline) throw error;
        if (reasonOf(error) === "RequestIdExpired" && needsId && !mayBeExecuted) requestId = undefined;
        else if (isRefusal(error)) throw error;
        else mayBeExecuted = true;
      }
      await this.servers.advance(server);
    }
  };

  stream: Transport["stream"] = (...call) => this.#to(this.servers.current).stream(...call);

  async #newRequestId() {
    this.#revision ||= (await createClient(ClusterService, this).getRevision({})).revision;
    return `${this.#revision}-${crypto.randomUUID().replaceAll("-", "")}`;
  }

  #to(server: string) {
    return createConnectTransport({
      baseUrl: server,
      useBinaryFormat: true,
      fetch: async (url, request) => {
        const headers = new Headers(request?.headers);
        if (this.#token) headers.set("Authorization", `Bearer ${this.#token}`);
        const response = await fetch(url, { ...request, headers });
        this.#revision = BigInt(response.headers.get("Blixard-Revision") ?? 0) || this.#revision;
        this.servers.learn(server, response);
        return response;
      },
    });
  }
}
