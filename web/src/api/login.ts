import { WebService } from "@api/web";
import { createClient } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { signal } from "@preact/signals";

/** The login of this browser. Unlike a cookie, localStorage belongs to one port. */
export const login = signal<{ token: string; flags: string[] } | null>(
  JSON.parse(localStorage.getItem("login") ?? "null"),
);

/** Returns the context that the user has named, which tells the consoles of two clusters apart. */
export const chosenContext = () => login.value?.flags.join("\n").match(/^--context=(.*)/m)?.[1];

// A login URL that is pasted into an open tab does not load the page again by itself.
addEventListener("hashchange", () => location.hash.startsWith("#login=") && location.reload());

/** Exchanges the code that the login file has put into the URL, if there is one. */
export async function logIn() {
  const code = location.hash.match(/^#login=(\w+)$/)?.[1];
  if (!code) return;
  location.replace("#/");
  try {
    const { token, flags } = await createClient(WebService, createConnectTransport({ baseUrl: "/" })).login({ code });
    login.value = { token, flags };
    localStorage.setItem("login", JSON.stringify(login.value));
  } catch {
    // A wrong code must not end an existing login: any site can link to one.
  }
}
