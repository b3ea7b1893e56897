import { once } from "node:events";
import { existsSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { expect, test } from "./harness";
import { WebConsole } from "./harness/console";
import { startWeb } from "./harness/program";
import { serveImage } from "./harness/registry";

test("a login is private, works once, and ends with the command", async ({ page, browser, cluster }) => {
  const spy = `${cluster.dir}/browser`;
  writeFileSync(spy, '#!/bin/sh\n{ echo "$@"; env; } >"$0.tmp"; mv "$0.tmp" "$0.saw"', { mode: 0o700 });
  let server = await startWeb({ ...cluster.env, BROWSER: spy }, []);
  try {
    const file = new URL(server.loginFile);
    const [url, code] = readFileSync(file, "utf8").match(/http:[^"]+=(\w+)/)!;
    expect(statSync(file).mode & 0o777).toBe(0o600);
    await expect(() => expect(readFileSync(`${spy}.saw`, "utf8")).toContain(server.loginFile)).toPass();
    expect(readFileSync(`${spy}.saw`, "utf8")).not.toContain(code);

    await page.goto(server.loginFile, { waitUntil: "commit" });
    await expect(page.getByRole("heading", { name: "Cluster", exact: true })).toBeVisible();
    expect(page.url()).toBe(`${server.origin}/#/`);
    expect(existsSync(file)).toBe(false);
    expect(await page.context().cookies()).toEqual([]);

    const thief = await browser.newPage();
    await thief.goto(url);
    await expect(thief.getByRole("heading")).toHaveText("Not logged in");
    await thief.close();

    await server.stop();
    server = await startWeb(cluster.env, ["--no-open", "--port", new URL(url).port]);
    await expect(page.getByRole("heading")).toHaveText(["Not logged in"]);
    await new WebConsole(page).audit();
  } finally {
    await server.stop();
  }
  expect(existsSync(new URL(server.loginFile))).toBe(false);
});

/** Tries each way into a console from the page in which it runs, and returns those that have worked. */
async function intrude({ origin, token }: { origin: string; token: string }) {
  const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
  const stop = (mode: RequestMode) =>
    fetch(`${origin}/blixard.v1.VMService/StopVM`, { method: "POST", mode, headers, body: '{"name":"job"}' }).then(
      (r) => r.ok,
      () => false,
    );
  const succeeds = (target: EventTarget, event: string) =>
    new Promise((resolve) => {
      target.addEventListener(event, () => resolve(true));
      target.addEventListener("error", () => resolve(false));
    });
  const results = {
    call: await stop("cors"),
    blindCall: await stop("no-cors"),
    socket: await succeeds(new WebSocket(`${origin.replace("http", "ws")}/exec`, ["blixard.exec", token]), "open"),
    image: await succeeds(Object.assign(new Image(), { src: `${origin}/icon.svg` }), "load"),
  };
  return Object.entries(results).flatMap(([way, worked]) => (worked ? way : []));
}

test("a page of another origin gets nothing, even with the token", async ({ page, context, web, cluster }) => {
  await cluster.createIdle("job");
  const { origin } = web.server;
  const token: string = await page.evaluate(() => JSON.parse(localStorage.login).token);
  const site = createServer((_, response) => response.end(`<!doctype html><iframe src="${origin}"></iframe>`));
  await once(site.listen(0, "127.0.0.1").unref(), "listening");

  const attacker = await context.newPage();
  await attacker.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}`);
  expect(await attacker.evaluate(() => [localStorage.length, document.cookie])).toEqual([0, ""]);
  expect(attacker.frames()[1]?.url()).toMatch(/^chrome-error:/);
  expect(await attacker.evaluate(intrude, { origin, token })).toEqual([]);

  // In DNS rebinding, the attacker serves the first page, and the name then leads to the console.
  const rebound = origin.replace("127.0.0.1", "rebound.test");
  expect((await attacker.goto(rebound))?.status()).toBe(421);
  await attacker.route(`${rebound}/first`, (route) => route.fulfill({ contentType: "text/html", body: "" }));
  await attacker.goto(`${rebound}/first`);
  expect(await attacker.evaluate(intrude, { origin: rebound, token })).toEqual([]);
  expect(await cluster.run("vm get job -o json")).toContain("DESIRED_STATE_RUNNING");

  expect(await page.evaluate(intrude, { origin, token })).toEqual(["call", "socket", "image"]);
});

test("each role is offered only what it may do", async ({ page, web, cluster }) => {
  await cluster.createIdle("job");
  await cluster.run("vm update job --cpus 2");
  await cluster.run("volume create data");
  await cluster.run("network create back");
  async function offers(role: string) {
    await web.logIn(await cluster.user(`ann-${role}`, role));
    const found = new Set<string>();
    for (const path of [
      "",
      "nodes",
      "projects",
      "backups",
      "volumes",
      "images",
      "networks",
      "events",
      "create",
      "create/file",
      "vms/job/shell",
      "vms/job/spec",
      "vms/job/snapshots",
    ]) {
      await web.go(path);
      const controls = page
        .getByRole("main")
        .getByRole("button")
        .or(page.getByRole("link", { name: /^(New VM|Shell|Console)$/ }));
      for (const text of await controls.filter({ hasNotText: /^(Copy|Show more|Tiles|Table|$)/ }).allInnerTexts())
        found.add(text);
    }
    return [...found].sort().join(", ");
  }
  expect(await offers("editor")).toBe(
    "Cordon, Create, Create VM, Delete, Drain, Grow, Move, New VM, Pause, Pull, Restart, Stop",
  );
  expect(await offers("operator")).toBe("Cordon, Drain, Move, Pause, Restart, Stop");
  expect(await offers("viewer")).toBe("");

  await cluster.run("user remove ann-viewer --yes");
  await expect(page.getByText("Live", { exact: true })).toBeHidden();
});

test("an editor is offered no change of a guarded VM", async ({ web, cluster }) => {
  const image = await serveImage();
  await cluster.run("volume create data");
  await cluster.run(`vm create site --no-wait --memory 1TiB -p 8080:80 -v data:/data --image ${image} -- true`); // no host runs it
  await web.logIn(await cluster.user("ed", "editor"));
  await web.go("volumes");
  await expect(web.button("Grow data")).toBeVisible();

  // Only a setting changes, and so no watch reports the VM again.
  await cluster.run("cluster settings update --unprivileged-port-start 9000");
  await expect(web.button("Grow data")).toBeHidden();
  await web.go("vms/site");
  await expect(web.actions).toHaveText(["Stop"]);

  await cluster.run("cluster settings update --unprivileged-port-start 1024");
  await expect(web.button("Delete site")).toBeVisible();
});
