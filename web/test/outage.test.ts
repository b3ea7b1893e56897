import { VMPhase, VMSchema } from "@api/vm";
import { create } from "@bufbuild/protobuf";
import { isUp, vmState } from "../src/model/vm";
import { alertSubjects } from "../src/state/standing";
import { bytes } from "../src/text/format";
import { expect, test } from "./harness";

test("a lost host is explained, and its VMs start elsewhere after a confirmation", async ({ page, web, cluster }) => {
  await cluster.importDebian();
  await cluster.run(
    "vm create db --image debian:12 --memory 64MiB --copies 2 --on-host-loss wait -- sh -c 'echo last words; sleep infinity'",
  );
  const host = await cluster.hostOf("db");
  const others = ["n1", "n2", "n3"].filter((name) => name !== host).join(" ");

  // The long lease keeps the outage as it is, until the test ends it.
  await cluster.run(`node cordon ${others}`);
  await cluster.createIdle("web", "--on-host-loss replace --lease 30m");
  await cluster.createIdle("mail");
  await cluster.run(`node uncordon ${others}`);

  await test.step("before the outage, the node has graphs, and all pages agree on its reservation", async () => {
    await web.go("vms/db/logs");
    await expect(web.log).toContainText("last words");
    await web.go("vms/db");
    await expect(web.row("Disks", "Writable layer")).toContainText("in sync");
    await cluster.run("vm create resting --memory 1GiB --process -- /bin/sleep infinity");
    await cluster.run("vm stop resting");

    const { status } = JSON.parse(await cluster.run(`node get ${host} -o json`));
    const reserved = `${bytes(Number(status.allocated.memory_bytes))} of 8 GiB`;
    await web.go("");
    await expect(web.host(host)).toContainText(reserved);
    await web.go("nodes");
    await expect(web.row("Nodes", new RegExp(`^${host}`))).toContainText(reserved);
    await web.link(host).click();
    await expect(page.getByRole("group", { name: "Memory" })).toContainText(`Reserved for VMs${reserved}`);
    await expect(page.getByRole("group", { name: "Memory" })).toContainText(/Used on the machine[\d.]+ .iB of/);
    await expect(page.getByRole("figure")).toHaveCount(4);
    await web.audit();

    // The first answer is enough for the graphs.
    let calls = 0;
    await page.goto("about:blank");
    await page.route("**/ReadStatsHistory", (route) => calls++ || route.continue());
    await web.go(`nodes/${host}`);
    await expect(page.getByRole("figure", { name: "CPU" })).toContainText(/\d%/);
    await page.unrouteAll({ behavior: "ignoreErrors" });
  });

  cluster.kill(host);
  const confirm = `Confirm that ${host} is off`;
  const banner = page.getByRole("region", { name: `Outage of ${host}` });
  const happened = banner.getByRole("definition").nth(0);
  const willDo = banner.getByRole("definition").nth(1);
  const waits = banner.getByRole("definition").nth(2);

  await test.step("the banner is about the present loss", async () => {
    await web.go("volumes");
    await web.link("See what happens next").click();
    await expect(banner).toContainText(`${host} has not responded since`);
    await expect(happened).toContainText(`db, mail and web are on ${host}`);
    await expect(willDo).toContainText(/Start web on n\d.* in \d+ min at the earliest/);
    await expect(waits).toContainText(/db: Another host has all the data.*confirm that here/);
    await expect(waits).toContainText(`mail: Only ${host} has the data`);
    await expect(web.host(host).getByRole("timer")).toHaveText(/Failover in \d+ min/);
    await expect(page.getByText("After the loss of")).toBeHidden();
    await web.audit();
  });

  await test.step("the page of a VM has its next step and its last output", async () => {
    await web.tile("db").click();
    await expect(happened).toContainText(`db is on ${host}`);
    await expect(web.log).toContainText(/last words.*which does not respond.*The newest lines may be missing/s);
    await expect(page.getByRole("figure")).toHaveCount(0);
    await expect(web.actions).toHaveText(["Stop", "Delete", confirm]);
    await web.audit();
  });

  await test.step("the lost node offers only the confirmation, which explains its risk", async () => {
    await web.go("nodes");
    await expect(web.row("Nodes", new RegExp(`^${host}`)).getByRole("button")).toHaveText([confirm]);
    await web.audit();
    await web.link(host).click();
    await expect(web.actions).toHaveText([confirm]);
    await web.audit();

    await web.actions.click();
    await expect(web.dialog).toContainText(/start elsewhere at once.*: db, web \(with empty disks\)\..*can run twice/);
    await expect(web.dialog.getByRole("button", { name: confirm })).toBeDisabled();
    await web.audit();
    await web.fill({ [`Type ${host} to confirm`]: host });
    await web.dialog.getByRole("button", { name: confirm }).click();
    await expect(happened).toContainText("Blixard has moved db and web to other hosts");
    await expect(web.actions).toHaveCount(0);
  });

  await test.step("the output from before the failover stays", async () => {
    await web.go("vms/db/logs");
    await expect(web.log).toContainText(new RegExp(`last words.*its former host ${host}.*last words`, "s"));
    for (const path of ["vms/db/logs", "vms/db/placement", "events", `?lose=${await cluster.hostOf("db")}`]) {
      await web.go(path);
      await web.audit();
    }
  });

  await test.step("a VM whose data were given up stays in a banner", async () => {
    await cluster.run(`node remove --lost --yes ${host}`);
    await web.go("");
    await expect(page.getByRole("region", { name: "VMs that do not work" })).toContainText(/mail: .*restore a backup/);
    await web.audit();
  });
});

test.describe("one machine", () => {
  test.use({ nodeCount: 1 });

  test("a tile turns green only when its guest has booted", async ({ web, cluster }) => {
    await cluster.importDebian();
    const tile = web.tile("cold");

    // The page watches from before the start, and an emulated kernel boots for seconds.
    const booting = expect(tile.and(tile.page().locator(":not(.good)"))).toHaveAccessibleName(/Booting/);
    const creation = cluster.run(
      "vm create cold --image debian:12 --memory 64MiB --set template=off -- sleep infinity",
    );
    await Promise.all([booting, creation]);

    await expect(tile).toHaveAccessibleName(/Running/);
    await expect(tile).toHaveClass(/good/);
  });

  test("a failed VM shows its last output, and one that is not ready is not green", async ({ page, web, cluster }) => {
    await cluster.run("vm create crash --no-wait --process -- /bin/sh -c 'echo no such table; exit 3'");
    await cluster.createIdle("slow", "--no-wait --set health.tcp.port=1 --set health.start_period=1h");
    await expect(web.tile("slow")).toHaveAccessibleName(/Not ready/);
    await expect(web.tile("slow")).not.toHaveClass(/good/);

    const banner = page.getByRole("region", { name: "VMs that do not work" });
    await expect(banner).toContainText(/crash: .*3.*Blixard keeps trying/);
    await web.audit();
    await web.tile("crash").click();
    await expect(web.state).toHaveText("Failed");
    await expect(web.log).toContainText("no such table");
    await expect(page.getByRole("figure")).toHaveCount(0);
    await web.audit();
  });
});

test("a VM with a full volume is not green", () => {
  const vm = create(VMSchema, {
    name: "db",
    status: { phase: VMPhase.VM_PHASE_RUNNING, volumes: [{ volume: "data" }] },
  });
  alertSubjects.value = new Set(["volume/data"]);
  expect(vmState(vm).tone).toBe("warn");
  alertSubjects.value = new Set(["volume/other"]);
  expect(vmState(vm).tone).toBe("good");
});

test("a running hypervisor alone does not make a VM green", () => {
  for (const [text, status] of Object.entries({
    Booting: { reason: "Booting", starting: true },
    "Disk hangs": { reason: "DiskHung" },
  })) {
    const vm = create(VMSchema, { status: { phase: VMPhase.VM_PHASE_RUNNING, ...status } });
    expect(vmState(vm).text).toBe(text);
    expect(isUp(vm), text).toBe(false);
  }
});
