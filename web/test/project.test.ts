import { writeFileSync } from "node:fs";
import { serviceURL } from "../src/text/url";
import { expect, test } from "./harness";
import type { Cluster } from "./harness/cluster";

test.use({ nodeCount: 1 });

function deploy(cluster: Cluster, file: string, text: string) {
  writeFileSync(`${cluster.dir}/${file}`, text);
  return cluster.run(`deploy --yes --project shop -f '${cluster.dir}/${file}'`);
}

/** The job of a version ends when the test creates its file. Until then, the deploy can't continue to the replicas. */
const specs = (dir: string, version: string) => `
name: migrate
process: {argv: [/bin/sh, -c, "until [ -e ${dir}/${version} ]; do sleep 0.2; done; echo migrated to ${version}"]}
restart_policy: never
---
name: web
process: {argv: [/bin/sh, -c, "echo serving ${version}; exec sleep infinity"]}
replicas: 2
depends_on: {migrate: completed}
`;

test("a project shows a deploy of the command line, and rolls it back", async ({ page, web, cluster }) => {
  const gates = cluster.dir;
  writeFileSync(`${gates}/v1`, "");
  await deploy(cluster, "shop.blixard.yaml", specs(gates, "v1"));

  await web.link("Projects").click();
  await expect(web.row("Projects", "shop")).toContainText("2 of 2 up");
  await web.audit();
  await web.link("shop").click();
  await expect(web.row("Services", /^web /)).toContainText("web 2 of 2 up");
  await expect(web.row("Services", "Completed")).toContainText("migrate");
  await expect(web.log).toContainText(/migrate migrated to v1.*web-\d +serving v1.*web-\d +serving v1/s);
  await expect(web.button("Roll back shop")).toBeHidden();

  const progress = page.getByRole("region", { name: "Progress of the deploy" });
  const second = deploy(cluster, "shop.blixard.yaml", specs(gates, "v2"));
  await expect(progress).toContainText(
    /A deploy by .* on n1 is runningNot done yetmigrateNot changed so farweb-1 and web-2/,
  );
  await expect(web.button("Roll back shop")).toBeHidden();
  await web.audit();
  writeFileSync(`${gates}/v2`, "");
  await second;
  await expect(progress).toBeHidden();

  // A new page gets one log after the other, and must sort their lines.
  await page.reload();
  await expect(web.log).toContainText(/migrated to v1.*serving v1.*migrated to v2.*serving v2/s);
  await web.field("Service").selectOption("web");
  await expect(web.log).not.toContainText("migrated");

  await web.button("Roll back shop").click();
  await expect(web.row("Plan", /^web/)).toContainText("changed");
  await web.audit();

  // The plan of the next rollback reads the same, but leads to another version.
  writeFileSync(`${gates}/v3`, "");
  await deploy(cluster, "shop.blixard.yaml", specs(gates, "v3"));
  await web.button("Roll back").click();
  await expect(web.dialog).toContainText("deployed again in the meantime");
  await page.reload();

  await web.button("Roll back shop").click();
  await web.button("Roll back").click();
  await expect(web.dialog).toContainText("The rollback is complete.");
  await web.audit();
  await web.button("Close").click();
  await expect(web.log).toContainText(/serving v3.*serving v2.*serving v2/s);
  await expect(web.button("Roll back shop")).toBeHidden();
});

/** The services share a volume, so they are one pod, and the test needs only one guest. */
const compose = `
x-common: &common
  image: debian:12
  mem_limit: 64m
  init: true
  volumes: [data:/data]
services:
  app:
    <<: *common
    command: [sh, -c, 'echo "orders: $$(cat /data/orders)"; exec sleep infinity']
    healthcheck: {test: [CMD, "true"], interval: 5s}
    ports: ["28644:80"]
    x-blixard: {domains: [shop.example.test]}
  worker:
    <<: *common
    command: [sh, -c, 'echo working; exec sleep infinity']
volumes: {data: {}}
`;

test("a project has links, containers and backups, and gets older data back", async ({ page, web, cluster }) => {
  await cluster.importDebian();
  await deploy(cluster, "compose.yaml", compose);
  const pod = await cluster.run("vm list -o name");
  const write = (text: string) => cluster.run(`exec ${pod}/app sh -c 'echo ${text} >/data/orders; sync'`);

  await test.step("links and health", async () => {
    await web.go("projects/shop");
    await expect(web.row("Services", `${pod}/app`)).toContainText("Healthy");
    await expect(web.link("https://shop.example.test")).toHaveAttribute("href", "https://shop.example.test");
    await expect(web.row("Domains and ports", "shop.example.test")).toContainText("not served");
    await expect(web.row("Domains and ports", "app, port 80").getByRole("link")).toHaveAttribute(
      "href",
      /^http:\/\/127[\d.]+:28644$/,
    );
    await expect(page.getByText("Backups are off.")).toBeVisible();
  });

  await test.step("a container has its own page", async () => {
    await web.link(`${pod}/worker`).click();
    await expect(web.actions).toHaveText(["Stop", "Restart"]);
    await expect(web.log).toHaveText(/^\S+ working\s*$/);
    await web.audit();
    await web.link("Shell").click();
    await web.type("echo answer-$((6*7))");
    await expect(web.screen).toContainText("answer-42");

    await web.act(`Stop ${pod}/worker`);
    await web.link(pod).click();
    await expect(web.row("Containers", "/worker")).toContainText("Stopped");
    await expect(web.row("Containers", "/app")).toContainText("Running");
    await web.audit();
  });

  await test.step("the newest backup has the mistake, so an older one is restored", async () => {
    const backupCount = async () => (await cluster.run("backup list shop_data -o name")).split("\n").length;
    await write("good");
    await cluster.run(`backup enable '${cluster.dir}/backups' --sheet '${cluster.dir}/sheet'`);
    await write("spoiled");
    await web.go("projects/shop");
    await web.act("Back up now: shop");
    await expect.poll(backupCount).toBeGreaterThan(1);
    await expect(web.row("Backups", "shop_data")).toContainText(/Saved.* ago/);
    await web.audit();

    await web.button("Restore the volume shop_data").click();
    await web.field("Backup").selectOption({ index: await backupCount() });
    await expect(web.dialog).toContainText(`These VMs will restart with the restored data: ${pod}`);
    await expect(web.button("Restore")).toBeDisabled();
    await web.fill({ "Type shop_data to confirm": "shop_data" });
    await web.audit();
    await web.button("Restore").click();
    await expect(web.dialog).toContainText("The restore is complete.");
    await web.audit();
    await web.button("Close").click();
    await expect(web.log).toContainText("orders: good");

    await web.go("volumes");
    await expect(web.row("Orphaned disks", "shop_data")).toBeVisible();
    await web.audit();
    await web.act("Delete the orphaned disk shop_data on n1", { "Type shop_data to confirm": "shop_data" });
    await expect(web.row("Orphaned disks", "shop_data")).toBeHidden();
    expect(await cluster.run(`exec ${pod}/app cat /data/orders`)).toBe("good");
  });

  await test.step("a deleted VM comes back, but not over data that the plan did not show", async () => {
    await web.go("volumes");
    await web.row("Volumes", "shop_data").getByRole("link", { name: /ago$/ }).click();
    await expect(web.row("Backups", "Whole VM")).toContainText(pod);
    await web.audit();

    await cluster.run("project delete --volumes --yes shop");
    await web.button("Show them").click();
    await web.row("Deleted volumes and VMs", pod).getByRole("button").click();
    await web.field("Backup").selectOption({ index: 1 });
    await expect(web.dialog).toContainText("The volume shop_data is created");
    await cluster.run("volume create shop_data --project shop");
    await web.button("Restore").click();
    await expect(web.dialog).toContainText("the plan has changed");

    await web.fill({ "New name": "rescued" });
    await web.button("Restore").click();
    await expect(web.dialog).toContainText("The restore is complete.");
    expect(await cluster.run("vm list -o name")).toBe("rescued");
  });
});

test("only a name or an address becomes a link", () => {
  expect(serviceURL("https", "shop.example")).toBe("https://shop.example");
  expect(serviceURL("http", "fd00::1", 80)).toBe("http://[fd00::1]:80");
  for (const host of ["", "*.example", "javascript:alert(1)", "bank.example@evil.test", "a/b", "a\\b", "a#b", "a\nb"]) {
    expect(serviceURL("https", host), host).toBeUndefined();
  }
});
