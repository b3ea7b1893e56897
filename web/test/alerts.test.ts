import { expect, test } from "./harness";
import { shell } from "./harness/program";

test("an alert is shown until it ends, and no state is shown without a quorum", async ({ page, web, cluster }) => {
  await cluster.run("volume create data --size 32MiB --node n3");
  await cluster.createIdle("job", "--on-host-loss replace");
  const alerts = page.getByRole("region", { name: "Alerts" });
  const greenNote = page.getByRole("main").locator(".note.good");
  await expect(web.tile("job")).toHaveAccessibleName(/Running/);
  await expect(greenNote).toBeVisible();

  // The flag with which a kernel records an error.
  const { uid } = JSON.parse(await cluster.run("volume get data -o json"));
  const setState = (state: number) =>
    shell(`/sbin/debugfs -w -R 'ssv state ${state}' $(find '${cluster.dir}' -path '*/volumes/${uid}/disk')`);

  await test.step("a pending alert is not shown", async () => {
    await setState(3);
    await expect.poll(() => cluster.run("alert list")).toMatch(/VolumeDamaged .* pending/);
    await expect(alerts).toBeHidden();
  });

  await test.step("the front page is not green while it fires, and each view counts it", async () => {
    await expect(alerts).toContainText(
      /VolumeDamaged: The file system of the volume data is damaged.*volume check data/,
    );
    await expect(greenNote).toBeHidden();
    await web.audit();

    await web.link("VolumeDamaged").click();
    await expect(web.row("Volumes", /^data/)).toContainText(/Damaged.*1%/);
    await web.audit();
    await web.link("1 alert").click();
  });

  await test.step("it stays while the alerts can't be read", async () => {
    await page.route("**/ListAlerts", (route) => route.abort());
    await expect(page.getByRole("banner")).toContainText("Alerts unknown");
    await expect(alerts).toContainText(/present alerts are unknown.*VolumeDamaged/);
    await page.unroute("**/ListAlerts");
  });

  await test.step("it ends with the problem", async () => {
    await setState(1);
    await expect(alerts).toBeHidden();
    await expect(greenNote).toBeVisible();
  });

  await test.step("without a quorum, nothing runs or is ready, also after a reload", async () => {
    await web.go("volumes");
    await expect(web.row("Volumes", /^data/)).toContainText("Ready");
    cluster.kill("n1");
    cluster.kill("n2");
    await expect(web.row("Volumes", /^data/)).toContainText("Unknown");
    await web.go("");
    await expect(web.tile("job")).toHaveAccessibleName(/Unknown/);
    await web.audit();
    await web.go("nodes");
    await expect(web.row("Nodes", /^n1/)).toContainText("Unknown");
    await expect(page.getByRole("main")).not.toContainText("leader");
    for (const path of ["nodes/n1", "vms/job"]) {
      await web.go(path);
      await expect(web.state).toHaveText("Unknown");
    }

    await page.reload();
    await expect(page.getByRole("banner")).toContainText("No quorum");
    await expect(page.getByRole("main")).not.toContainText("Running");
  });
});
