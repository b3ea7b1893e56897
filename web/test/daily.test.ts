import { quote } from "../src/text/shell";
import { expect, test } from "./harness";
import { shell } from "./harness/program";
import { serveImage } from "./harness/registry";

test("a VM passes through all verbs of its life", async ({ page, web, cluster }) => {
  await cluster.createIdle("job", "--memory 64MiB --on-host-loss replace");
  await web.tile("job").click();
  for (const [verb, state] of Object.entries({
    Pause: "Paused",
    Resume: "Running",
    Stop: "Stopped",
    Start: "Running",
  })) {
    await web.act(`${verb} job`);
    await expect(web.state).toHaveText(state);
  }
  await web.act("Restart job");
  await expect(page.locator("dl")).toContainText("Starts on this host3");
  const host = await cluster.hostOf("job");
  await web.act("Move job", { "Stop the VM, and start it on the target": true });
  await expect(page.locator("dl").getByRole("link")).not.toHaveText(host);
  await expect(web.state).toHaveText("Running");

  await web.act("Resize job", { "Memory in MiB": "96" });
  await web.go("vms/job/spec");
  await expect(web.row("Changes in generation 2", "memory")).toHaveText("memory64MiB96MiB");
  await web.act("Roll back job to generation 1");
  await expect(page.locator("pre")).toContainText("memory: 64MiB");
  for (const tab of ["spec", "placement", "events"]) {
    await web.go(`vms/job/${tab}`);
    await web.audit();
  }
  await web.act("Stop job", { "Kill the VM, without time to shut down": true });
  await expect(web.state).toHaveText("Stopped");

  await web.button("Delete job").press("Enter");
  await expect(web.field("Type job to confirm")).toBeFocused();
  await page.keyboard.type("jo\n");
  await expect(web.button("Delete")).toBeDisabled();
  await web.audit();
  await page.keyboard.type("b\n");
  await expect(page.getByRole("heading", { name: "Cluster", exact: true })).toBeVisible();
  await expect(web.tile("job")).toBeHidden();
  await web.go("vms/job");
  await expect(page.getByText("The cluster has no VM with this name.")).toBeVisible();
});

test("an action that the cluster would refuse is not offered, or is refused as its form opens", async ({
  page,
  web,
  cluster,
}) => {
  await cluster.createIdle("job");
  await web.go("vms/job/snapshots");
  await expect(page.getByText("A snapshot of the VM job is not possible")).toBeVisible();
  await expect(web.button("Take snapshot of job")).toBeHidden();

  await web.button("Move job").click();
  await expect(web.dialog.getByRole("alert")).toContainText("can't be moved");
  await expect(web.button("Move")).toBeDisabled();
  await web.audit();
  await web.cancel();

  await web.button("Resize job").click();
  await web.fill({ "Memory in MiB": "1000000" });
  await expect(web.dialog.getByRole("alert")).toContainText("can't run the new spec");
  await web.cancel();

  await test.step("the command of a heading is behind a button", async () => {
    await expect(page.locator(".command")).toBeHidden();
    await web.button("CLI command for Snapshots").click();
    await expect(page.locator(".command code:visible")).toHaveText("blixard snapshot list job");
    await web.audit();
  });
});

test("a stop and a rollback ask for the name if they cost data", async ({ page, web, cluster }) => {
  const [first, second] = [await serveImage(), await serveImage()];
  await cluster.run(`vm create box --no-wait --memory 1TiB --image ${first} -- true`); // no host runs it
  await cluster.run(`pull ${second}`);
  await cluster.run(`tag ${second} ${first}`);
  await cluster.run(`vm update box --no-wait --image ${first}`); // the same name, after its tag has moved
  await web.go("vms/box/spec");
  await web.act("Roll back box to generation 1", { "Type box to confirm": "box" });
  await expect(page.getByRole("heading", { name: "Generation 3" })).toBeVisible();

  await cluster.createIdle("job", "--set delete_after_end=true");
  await web.go("vms/job");
  await web.button("Delete job").click();
  await expect(page.getByRole("dialog")).toContainText("unnamed volumes");
  await web.cancel();
  await web.act("Stop job", { "Type job to confirm": "job" });
  await expect(page.getByText("The VM was deleted.")).toBeVisible();
});

test("a console names the context that the user has chosen", async ({ page, web, cluster }) => {
  const env = await cluster.user("ann", "viewer");
  const context = await shell("blixard context list -o name | grep -vx local", env);
  await web.logIn({ ...env, BLIXARD_CONTEXT: context });
  await expect(page).toHaveTitle(`Cluster · ${context} · Blixard`);
  await expect(page.getByRole("banner")).toContainText(context);
  await web.go("nodes");
  await expect(page.locator(".command code")).toContainText(`blixard --context=${context} node list`);
});

test("a rebuild gives a NixOS VM a new generation", async ({ page, web, cluster }) => {
  await cluster.run("vm create --no-wait -f - <<<'{name: nix, memory: 1TiB, nixos: {}}'"); // no host builds it
  await web.go("vms/nix/spec");
  await web.act("Rebuild nix");
  await expect(page.getByRole("heading", { name: "Generation 2" })).toBeVisible();
});

test("a log shows only the last version of a line", async ({ page, web, cluster }) => {
  await cluster.run(`vm create job --process -- /bin/sh -c 'printf "half\\rfull\\r\\ndone\\n"; sleep infinity'`);
  await web.go("vms/job/logs");
  await expect(page.getByRole("log")).toContainText(/^\S+ full\n\S+ done/m);
});

test("the lists change nodes, volumes, images and networks", async ({ page, web, cluster }) => {
  await web.go("nodes");
  await web.act("Cordon n2");
  await expect(web.row("Nodes", "Cordoned")).toContainText("n2");
  await web.act("Uncordon n2");
  await web.button("Invite a machine").click();
  await web.button("Invite").click();
  await expect(page.getByRole("dialog")).toContainText("blixard cluster join blx4.");
  await web.audit();
  await web.button("Close").click();

  await web.go("volumes");
  await web.act("Create a volume", { Name: "data" });
  await web.act("Grow data", { "Size in GiB": "12" });
  await expect(web.row("Volumes", "data")).toContainText("12 GiB");
  await web.audit();
  await web.act("Delete data", { "Type data to confirm": "data" });
  await expect(web.row("Volumes", "data")).toBeHidden();

  await web.go("networks");
  await web.act("Create a network", { Name: "back", "IPv4 range": "10.77.0.0/24", "Give the VMs no way out": true });
  await expect(web.row("Networks", "back")).toContainText("Internal10.77.0.0/24");
  await web.audit();
  await web.button("Create a network").click();
  await web.fill({ Name: "front", "IPv4 range": "10.77.0.0/25" });
  await expect(web.dialog.getByRole("alert")).toContainText("overlaps");
  await web.cancel();
  await web.act("Delete back", { "Type back to confirm": "back" });
  await expect(web.row("Networks", "back")).toBeHidden();

  await web.go("images");
  const image = await serveImage();
  await web.act("Pull an image", { Image: image });
  await expect(web.row("Images", image)).toContainText("Container image");
  await expect(web.row("Images", "File")).toHaveCount(0);
  await web.audit();
  await web.act(`Delete ${image}`, { [`Type ${image} to confirm`]: image });
  await expect(web.row("Images", image)).toBeHidden();
  await web.button("Pull an image").click();
  await web.field("Image").fill("127.0.0.1:1/missing");
  await web.button("Pull").click();
  await expect(page.getByRole("alert")).toContainText("127.0.0.1");
  await web.cancel();

  await web.go("events");
  await cluster.createIdle("late");
  await expect(web.row("Events", "late").first()).toBeVisible();
  await page.reload();
  for (const place of [web.row("Events", "Node cordoned"), page.getByRole("banner")])
    await expect(place).toContainText(/(root|user \d+) on n\d/);
  await web.audit();
});

test("tiles are sized by memory, and can be filtered", async ({ page, web, cluster }) => {
  await cluster.createIdle("small", "--memory 64MiB --label tier=web");
  await cluster.createIdle("large", "--memory 256MiB");
  await cluster.createIdle("huge", "--memory 1TiB --no-wait");
  await cluster.run("vm stop large");
  await expect(web.tile("huge", "Without a host")).toContainText("Pending");
  const area = (vm: string) => web.tile(vm).evaluate((tile) => tile.clientWidth * tile.clientHeight);
  expect(Math.floor((await area("large")) / (await area("small")))).toBe(4);
  await web.audit();

  const names = page.locator(".tile b");
  for (const [filter, value, vm] of [
    ["Label", "tier=web", "small"],
    ["State", "Stopped", "large"],
    ["Host", await cluster.hostOf("small"), "small"],
  ] as const) {
    await web.field(filter).selectOption(value);
    await expect(names).toHaveText([vm]);
    await web.field(filter).selectOption("");
  }
  await web.field("Search VMs").fill("HUG");
  await expect(names).toHaveText(["huge"]);
});

test("a missing quorum and a lost connection are shown", async ({ page, web, cluster }) => {
  await cluster.createIdle("job");
  await web.go("vms/job");
  const banner = page.getByRole("banner").getByRole("alert");
  await page.context().setOffline(true);
  await expect(banner).toContainText("No connection");
  await cluster.run("vm stop job");
  await page.context().setOffline(false);
  await expect(banner).toBeHidden();
  await expect(web.state).toHaveText("Stopped");

  cluster.kill("n1");
  cluster.kill("n2");
  await expect(banner).toContainText("No quorum. What runs now is unknown");
  await expect(banner).not.toContainText("no quorum");
  await expect(web.button("Start job")).toBeDisabled();
  await expect(web.button("New VM")).toBeDisabled();
  await web.go("");
  await expect(page.getByText("There is no forecast")).toBeVisible();
  await web.audit();
  cluster.kill("n3");
  await expect(banner).toContainText(/No connection.*(The node on this machine|The cluster) does not respond/);
  await web.go("volumes");
  await expect(page.getByRole("main")).toContainText("Not available now.");
  await web.audit();
  await web.go("create/file");
  await web.fill({ "Compose file or spec file": "{name: a, process: {argv: [/bin/true]}}", Project: "shop" });
  await web.button("Show plan").click();
  await expect(page.getByRole("main").getByRole("alert")).toContainText(/^The .* does not respond/);
  await web.server.stop();
  await expect(banner).toContainText("'blixard web' does not respond");
});

test.describe("one machine", () => {
  test.use({ nodeCount: 1 });

  test("the table of VMs is sorted by their real use", async ({ page, web, cluster }) => {
    await cluster.createIdle("vm-2", "--memory 1GiB");
    const fillsMemory = `/bin/bash -c 'printf -v text %40000000s; sleep infinity; exit'`;
    await cluster.run(`vm create vm-10 --memory 256MiB --process -- ${fillsMemory}`);
    await web.button("Table").click();

    const names = page.getByRole("table", { name: "VMs" }).locator("td:first-child");
    await expect(names).toHaveText(["vm-2", "vm-10"]);
    await expect(web.row("VMs", "vm-10")).toContainText(/\d%[\d.]+ MiB/);
    await web.button("Memory used").click();
    await expect(names).toHaveText(["vm-10", "vm-2"]);
    await web.audit();

    await page.setViewportSize({ width: 375, height: 800 });
    await web.button("Size").click();
    await expect(names).toHaveText(["vm-2", "vm-10"]);
    await web.button("Size").click();
    await expect(names).toHaveText(["vm-10", "vm-2"]);
    await web.field("Search VMs").fill("vm-2");
    await expect(names).toHaveText(["vm-2"]);
  });

  test("gets neither a warning nor a move", async ({ page, web, cluster }) => {
    await cluster.createIdle("job");
    await expect(page.locator(".note.idle")).toContainText("This cluster has one machine.");
    await expect(web.field("What if you lose")).toBeHidden();
    await web.audit();
    await web.tile("job").click();
    await expect(web.button("Stop job")).toBeVisible();
    await expect(web.button("Move job")).toBeHidden();
  });
});

test("the first paint needs less than 300 KB", async ({ page, web }) => {
  await expect(web.host("n1")).toBeVisible();
  const bytes = await page.evaluate(() =>
    performance
      .getEntries()
      .reduce((sum, entry) => sum + (entry instanceof PerformanceResourceTiming ? entry.transferSize : 0), 0),
  );
  console.log(`first paint: ${bytes} bytes`);
  expect(bytes).toBeGreaterThan(10_000);
  expect(bytes).toBeLessThan(300_000);
  await page.getByRole("link", { name: "Licences" }).click();
  await expect(page.locator("body")).toContainText(/@xterm\/xterm.*preact.*uplot.*Apache License/s);
});

test("a shell reads each quoted word as it was", async () => {
  for (const word of ["", "a b", "it's", "$(id)`id`", "*", "~", "#", "!!", "a;b", "{a,b}", "\\'\n\x1b[2J\u202e", "é"]) {
    expect(await shell(`printf '[%s]' ${quote(word)}`)).toBe(`[${word}]`);
    expect(quote(word)).not.toMatch(/\p{C}/u);
  }
});
