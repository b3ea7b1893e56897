// A client for Blixard clusters, for Node.js 18 and browsers. Its types are in index.d.ts.
import { methods } from "./api.js";

// web returns Web Crypto, which Node.js 18 has in a module only.
const web = async () => globalThis.crypto ?? (await import("node:crypto")).webcrypto;

const pause = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

export class BlixardError extends Error {
  constructor(code, reason, message) {
    super(message);
    this.code = code;
    this.reason = reason;
  }
}

function serversIn(token) {
  try {
    return JSON.parse(atob(token.trim().replace("blx1.", "").replaceAll("-", "+").replaceAll("_", "/"))).a;
  } catch {
    throw new Error("no server is known: pass servers, or set BLIXARD_TOKEN");
  }
}

export class Client {
  #at = 0;
  #revision = 0;
  #token;
  #kept;

  constructor(servers, { timeout = 30_000, token = globalThis.process?.env.BLIXARD_TOKEN } = {}) {
    this.#token = token;
    this.#kept = servers ?? [];
    this.servers = servers?.length ? servers : serversIn(token);
    this.timeout = timeout;
    for (const [name, m] of Object.entries(methods)) {
      this[name] = (request = {}) => this.#call(m, request);
    }
  }

  async #call({ service, method, change }, request) {
    const deadline = Date.now() + this.timeout;
    const makesId = change && !request.requestId;
    let requestId = request.requestId;
    let lost = false; // an earlier attempt may have been executed
    for (;;) {
      try {
        if (makesId && !requestId) {
          const random = (await web()).getRandomValues(new Uint8Array(16));
          requestId = `${await this.#known()}-${Array.from(random, (b) => b.toString(16).padStart(2, "0")).join("")}`;
        }
        const response = await this.#send(`/blixard.v1.${service}/${method}`, change ? { ...request, requestId } : request);
        return await response.json();
      } catch (e) {
        if (e.reason === "RequestIdExpired" && makesId && !lost) {
          requestId = undefined;
        } else if ((e instanceof BlixardError && e.code !== "unavailable") || Date.now() > deadline) {
          throw e;
        } else {
          lost = true;
        }
      }
      this.#at++;
      await pause(50);
    }
  }

  async *follow(kind, { labels = {} } = {}) {
    let known = new Map(); // by uid
    let revision = 0;
    for (;;) {
      const step = new Map(revision ? known : []);
      try {
        for await (const part of this.#stream([kind], revision, labels)) {
          for (const r of part.removed ?? []) step.delete(r.uid);
          for (const r of part[`${kind}s`] ?? []) step.set(r.uid, r);
          if (!part.revision) continue;
          known = new Map(step);
          revision = Number(part.revision);
          yield { revision, resources: [...known.values()] };
        }
      } catch (e) {
        if (e.reason !== "Compacted") throw e;
        revision = 0; // read everything again
      }
    }
  }

  async *watch(kinds, { revision = 0, labels = {} } = {}) {
    for (;;) {
      for await (const step of this.#stream(kinds, revision, labels)) {
        yield step;
        revision = step.revision ?? revision;
      }
    }
  }

  // #stream yields the answers of one server until the connection breaks.
  async *#stream(kinds, revision, labels) {
    const query = new URLSearchParams(kinds.map((k) => ["kind", k]));
    for (const [k, v] of Object.entries(labels)) query.append("label", `${k}=${v}`);
    query.append("revision", revision);
    let steps;
    try {
      steps = lines(await this.#send(`/v1/watch?${query}`));
    } catch (e) {
      if (e instanceof BlixardError && e.code !== "unavailable") throw e;
    }
    while (steps) {
      const next = await steps.next().catch(() => ({ done: true }));
      if (next.done || next.value.error) break;
      yield next.value;
    }
    this.#at++;
    await pause(50);
  }

  // #known returns a revision of the cluster, for a request id.
  async #known() {
    if (!this.#revision) await (await this.#send("/blixard.v1.NodeService/ListNodes", { pageSize: 1 })).json();
    return this.#revision;
  }

  #learnServers(sender, header) {
    const named = header.split(",").filter((a) => a && !a.includes("/"));
    if (!named.length) return;
    const bare = (address) => address.replace("https://", "");
    this.#kept = this.#kept.filter((a) => !named.includes(bare(a)));
    this.servers = [...this.#kept, ...named];
    this.#at = Math.max(0, this.servers.map(bare).indexOf(bare(sender)));
  }

  async #send(path, message) {
    const server = this.servers[this.#at % this.servers.length];
    const base = server.includes("://") ? server : `https://${server}`;
    const late = new AbortController();
    const timer = setTimeout(() => late.abort(), Math.min(this.timeout, 12_000));
    let response;
    try {
      response = await fetch(base + path, {
        method: message ? "POST" : "GET",
        headers: { "Content-Type": "application/json", ...(this.#token && { Authorization: `Bearer ${this.#token}` }) },
        body: message && JSON.stringify(message),
        signal: late.signal,
      });
    } finally {
      clearTimeout(timer);
    }
    this.#revision = Number(response.headers.get("Blixard-Revision")) || this.#revision;
    if (response.ok && !response.redirected && base.startsWith("https://")) this.#learnServers(server, response.headers.get("Blixard-Servers") ?? "");
    if (response.ok) return response;
    const error = await response.json().catch(() => ({}));
    throw new BlixardError(error.code ?? "unavailable", response.headers.get("Blixard-Reason") ?? "", error.message ?? response.statusText);
  }
}

// lines yields the JSON documents of an answer. It ends when nothing has come for 12 s: a
// server sends something at least every 10 s.
async function* lines(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  try {
    for (;;) {
      let timer;
      const silent = new Promise((resolve) => (timer = setTimeout(resolve, 12_000, { done: true })));
      const { done, value } = await Promise.race([reader.read(), silent]);
      clearTimeout(timer);
      if (done) return;
      const parts = (rest + value).split("\n");
      rest = parts.pop();
      for (const line of parts) yield JSON.parse(line);
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}
