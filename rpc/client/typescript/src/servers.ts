const urlOf = (server: string) => (server.includes("://") ? server : `https://${server}`);

/**
 * The servers of a cluster. The list gains the servers that answers name, and loses removed ones. It keeps a given
 * address that no answer has named, such as a load balancer's.
 */
export class Servers {
  #given: string[];
  #urls: string[];
  #at = 0;

  constructor(given: string[], token = "") {
    this.#given = given.map(urlOf);
    this.#urls = given.length ? this.#given : serversIn(token).map(urlOf);
  }

  get current() {
    return this.#urls[this.#at % this.#urls.length]!;
  }

  /** Continues with the next server after a short pause, unless another call has already left the failed one. */
  async advance(failed = this.current) {
    if (failed === this.current) this.#at++;
    await new Promise((resolve) => setTimeout(resolve, 50));
  }

  learn(sender: string, response: Response) {
    if (!response.ok || response.redirected || !sender.startsWith("https://")) return;
    const named = (response.headers.get("Blixard-Servers") ?? "")
      .split(",")
      .filter((a) => a && !a.includes("/"))
      .map(urlOf);
    if (!named.length) return;
    this.#given = this.#given.filter((url) => !named.includes(url));
    this.#urls = [...this.#given, ...named];
    this.#at = Math.max(0, this.#urls.indexOf(sender));
  }
}

function serversIn(token: string): string[] {
  try {
    return JSON.parse(atob(token.trim().replace("blx4.", "").replaceAll("-", "+").replaceAll("_", "/"))).a;
  } catch {
    throw new Error("no server is known: pass servers, or set BLIXARD_TOKEN");
  }
}
