import { WriteVMConsoleRequestSchema } from "@api/guest";
import { fromBinary } from "@bufbuild/protobuf";
import { expect, test } from "./harness";

test("a new VM survives the loss of its host, and a drain", async ({ page, web, cluster }) => {
  await cluster.importDebian();
  await cluster.run("cluster settings update --default-copies 2");

  await test.step("create a VM", async () => {
    await page.getByRole("link", { name: "New VM" }).click();
    await web.fill({ Image: "debian:12", Name: "box", "Memory in MiB": "128", "Published ports": "28642:80" });
    await expect(page.locator(".command")).toContainText(
      "blixard run -dit --restart=always --name box -m 128m --cpus 1 -p 28642:80 debian:12",
    );
    await web.audit();
    await web.button("Create VM").click();
    await expect(web.state).toHaveText("Running");
    await expect(web.row("Domains and ports", "28642")).toBeVisible();
    await expect(web.row("Addresses", "default")).toContainText(/\d+\.\d+\.\d+\.\d+/);
    await expect(web.row("Disks", "writer")).toContainText("in sync");
    for (const name of ["CPU", "Memory", "Disk", "Network"])
      await expect(page.getByRole("figure", { name })).toContainText(/\d/);
    await expect(page.getByRole("figure", { name: "Memory" })).toContainText("with the hypervisor");
    await expect(page.locator("dl")).toContainText(/128 MiB, plus \d+ MiB for its kernel/);
    await web.audit();
  });

  await test.step("type in its shell and its console", async () => {
    await page.getByRole("link", { name: "Shell" }).click();
    await expect(web.screen).toContainText("root@box");
    await web.type("echo answer-$((6*7)) >/note; sync; cat /note");
    await expect(web.screen).toContainText("answer-42");
    await web.audit();
    await page.keyboard.press("Control+]");
    await expect(page.getByText("Ctrl-] leaves")).toBeFocused();
    const input = page.locator(".xterm:visible textarea");
    for (const name of ["Console", "Console", "Shell", "Shell"]) {
      await page.getByRole("link", { name }).press("Enter");
      await expect(page.getByRole("link", { name })).toHaveAttribute("aria-current", "page");
      await expect(input).toBeFocused();
      await page.keyboard.press("Control+]");
      await expect(input).not.toBeFocused();
    }
    await web.go("vms/box/console");
    await web.type("echo console-$((6*7))");
    await expect(web.screen).toContainText("console-42");
    await web.audit();
  });

  await test.step("drain its host, and read why it has left", async () => {
    const host = await cluster.hostOf("box");
    await web.go("nodes");
    await web.act(`Drain ${host}`);
    await expect(web.row("Nodes", new RegExp(`^${host}`))).toContainText("Drained");
    await web.audit();
    await web.go("vms/box/placement");
    await expect(web.row("Hosts", new RegExp(`^${host}`))).toContainText(/Can't run it.*Is cordoned/);
    await expect(web.row("Hosts", /Chosen|run it/).first()).toContainText(`${await cluster.hostOf("box")}Chosen`);
    await expect(web.state).toHaveText("Running");
    await web.go("nodes");
    await web.act(`Uncordon ${host}`);
  });

  await test.step("see the forecast come true when its host is killed", async () => {
    const host = await cluster.hostOf("box");
    await web.go("");
    await expect(page.getByText("After the loss of any one node, all VMs run again.")).toBeVisible();
    await web.field("What if you lose").selectOption(host);
    await expect(web.row("Forecast", "box")).toContainText("Restarts");
    const target = await web.row("Forecast", "box").getByRole("link").nth(1).innerText();
    await expect(web.tile("box", target)).toContainText("Restarts");
    await web.audit();
    await web.button("Back to the present").click();
    await expect(web.tile("box", host)).toBeVisible();

    cluster.kill(host);
    const timer = web.host(host).getByRole("timer");
    await expect(timer).toHaveText(/Failover in \d+ s/);
    await expect(timer).not.toHaveText(await timer.innerText());
    await expect(web.host(host)).toHaveClass(/absent/);
    await expect(web.tile("box", host)).toHaveAccessibleName(/Suspended/);
    await web.audit();
    await expect(web.tile("box", target)).toHaveAccessibleName(/Running/);
    await web.tile("box").click();
    await page.getByRole("link", { name: "Shell" }).click();
    await web.type("cat /note");
    await expect(web.screen).toContainText("answer-42");
  });
});

const html = "<img src=//evil.test/x onerror=alert(1)><script>alert(2)</script>";
const attack = [
  html,
  "\\033]0;owned\\007", // the title
  "\\033]52;c;b3duZWQ=\\007", // the clipboard
  "\\033]8;;http://evil.test\\007click-me\\033]8;;\\007", // a link
  ...[..."bILMSTZ"].map((final) => `x\\033[2147483647${final}`), // endless loops
  "\\033[38;2;255;128;0mcolored\\033[0m \\342\\200\\256",
].join("\\n");

test("a VM that prints HTML and escape sequences does no harm", async ({ page, context, web, cluster }) => {
  await context.grantPermissions(["clipboard-read", "clipboard-write"]);
  await page.evaluate(() => navigator.clipboard.writeText("mine"));
  await cluster.importDebian();
  await cluster.run(
    `run -d --name evil -m 128m -e 'ATTACK=${attack}' debian:12 sh -c 'printf "$ATTACK\\033[c\\033[6n\\n"; sleep infinity'`,
  );
  const typed: string[] = [];
  page.on("request", (request) => {
    if (!request.url().endsWith("WriteVMConsole")) return;
    // An empty write only records the audit event.
    const { data } = fromBinary(WriteVMConsoleRequestSchema, request.postDataBuffer()!);
    if (data.length) typed.push(new TextDecoder().decode(data));
  });

  await web.go("vms/evil/logs");
  await expect(page.getByRole("log")).toContainText("colored");
  await expect(page.getByRole("log")).toContainText(html);
  expect(await page.getByRole("log").textContent()).not.toMatch(/[\x1b\x07\u202e]|owned/);
  await web.audit();
  await web.go("vms/evil/spec");
  await expect(page.getByRole("main")).toContainText("<script>");

  for (const tab of ["console", "shell"]) {
    await web.go(`vms/evil/${tab}`);
    if (tab === "shell") await web.type('printf "$ATTACK\\n"');
    await expect(web.screen.getByText("colored")).toHaveCSS("color", "rgb(255, 128, 0)");
    await expect(web.screen).toContainText(html);
    await web.screen.getByText("click-me").click({ force: true });
    await expect(page.locator("main img, main script")).toHaveCount(0);
  }
  await expect(page).toHaveTitle("evil · Blixard");
  expect(await page.evaluate(() => navigator.clipboard.readText())).toBe("mine");
  expect(typed).toEqual([]);

  await web.type("yes flood-$((1+1))");
  await expect(web.screen).toContainText("flood-2");
  await page.keyboard.press("Control+c");
  await expect(web.screen).toContainText("root@evil");
  await web.type("exit 7");
  await expect(page.getByRole("alert")).toHaveText("The shell has ended with exit code 7.");
  await web.button("Connect again").click();
  await web.type("echo again-$((1+1))");
  await expect(web.screen).toContainText("again-2");

  await web.go("vms/evil/console");
  await web.type("echoed by the guest");
  await expect(web.screen).toContainText("echoed by the guest");
  expect(typed.join("")).toContain("echoed by the guest");
});

test("snapshots are taken, restored, cloned and deleted", async ({ page, web, cluster }) => {
  await cluster.importDebian();
  await cluster.run("run -dit --name box -m 64m debian:12");
  await web.go("vms/box/snapshots");
  await web.act("Take snapshot of box", { Name: "before" });
  await expect(web.row("Snapshots", "before")).toContainText("Ready");
  await web.audit();
  await cluster.run("exec box touch /later");
  await web.act("Restore before", { "Type box to confirm": "box" });
  await expect(() => cluster.run("exec box test ! -e /later")).toPass();
  await web.act("Clone before", { "Name of the new VM": "twin" });
  await expect(() => cluster.run("exec twin true")).toPass();
  await web.act("Delete before", { "Type before to confirm": "before" });
  await expect(web.row("Snapshots", "before")).toBeHidden();

  await test.step("the terminals of a stopped VM show only the reason", async () => {
    await cluster.run("kill box");
    await expect(web.state).toHaveText("Stopped");
    for (const tab of ["console", "shell"]) {
      await web.go(`vms/box/${tab}`);
      await expect(page.getByRole("alert")).toContainText("box");
      await web.audit(); // also lets the screen render
      await expect(web.screen).toHaveText("");
    }
  });

  await test.step("a form does not change a newer VM with the same name", async () => {
    await web.go("vms/twin/snapshots");
    await web.button("Take snapshot of twin").click();
    await cluster.run("rm -f twin");
    await cluster.createIdle("twin");
    await web.fill({ Name: "late" });
    await web.button("Take snapshot").click();
    await expect(page.getByRole("alert")).toContainText("another VM has its name now");
  });
});

test("only a drain warns of a writable layer, and a forecast also of other disks", async ({ page, web, cluster }) => {
  await cluster.importDebian();
  await cluster.run("vm create box --image debian:12 --memory 64MiB --on-host-loss replace -- sleep infinity");
  const host = await cluster.hostOf("box");
  await expect(page.getByText("all VMs run again.")).toHaveText(/again\.$/);
  await web.go(`?lose=${host}`);
  await expect(page.getByRole("status")).toContainText("1 VM would restart elsewhere");
  await expect(web.row("Forecast", "box")).toContainText("Only the files in volumes stay");
  await web.go("nodes");
  await web.button(`Drain ${host}`).click();
  await expect(web.button("Drain")).toBeDisabled();
  await web.audit();
  await web.cancel();
  await web.go("vms/box");
  await web.act("Move box", { "Stop the VM, and start it on the target": true });
  await expect(page.locator("dl").getByRole("link")).not.toHaveText(host);

  await cluster.run("vm create scratch --on-host-loss replace --process -- /bin/sleep infinity");
  await web.go("");
  await expect(page.getByText("would restart with empty disks")).toContainText("again. scratch would");
  await web.go(`?lose=${await cluster.hostOf("scratch")}`);
  await expect(page.getByRole("status")).toContainText("1 VM would lose data");
});

test("a move to a host that does not respond is cancelled", async ({ page, web, cluster }) => {
  await cluster.run("cluster settings update --lease 5m --renew 1m"); // the killed host remains a target
  await cluster.importDebian();
  await cluster.run("run -dit --restart always --name box -m 64m debian:12");
  const host = await cluster.hostOf("box");
  const target = host === "n3" ? "n2" : "n3";
  await web.go("vms/box");
  cluster.kill(target);
  await cluster.run(`vm migrate box --to ${target} --no-wait`);
  await expect(web.state).toHaveText("Moving");
  await web.act("Cancel move of box");
  await expect(web.state).toHaveText("Running");
  await expect(page.getByText("The last move")).toContainText("cancel");
  await expect(web.button("Cancel move of box")).toBeHidden();
  expect(await cluster.hostOf("box")).toBe(host);
});
