// Takes a picture of each view in both themes and in a narrow window, and the one for the README.
import { sleep } from "../src/api/repeat";
import { expect, test } from "./harness";

/** The memory in MiB of the VMs that only fill the picture. */
const extras = {
  postgres: 2048,
  search: 2048,
  "ci-runner": 1024,
  grafana: 1024,
  redis: 1024,
  queue: 1024,
  "api-1": 512,
  "api-2": 512,
  "api-3": 512,
  "web-1": 512,
  "web-2": 512,
  "web-3": 512,
  mail: 512,
  wiki: 512,
  dns: 512,
  backup: 512,
};

const compose = `services:
  app:
    image: debian:12
    command: sleep infinity
    ports: ["8080:80"]
    deploy: {replicas: 2}
  db:
    image: debian:12
    volumes: ["data:/data"]
volumes:
  data:
`;

test("pictures", async ({ page, web, cluster }) => {
  async function shoot(name: string) {
    for (const [look, colorScheme, width] of [
      ["narrow", "light", 375],
      ["light", "light", 1280],
      ["dark", "dark", 1280],
    ] as const) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 800 });
      await sleep(300); // for the graphs and the terminal
      await page.screenshot({ path: `test-results/${name}-${look}.png`, animations: "disabled" });
    }
  }

  await cluster.importDebian();
  for (const [name, memory] of Object.entries(extras))
    await cluster.createIdle(name, `--memory ${memory}MiB --on-host-loss replace`);
  await cluster.run("vm stop backup");
  await cluster.run(
    "run -dit --restart always --name dev -m 512m --copies 2 -v home:/home -p 28643:80 -l team=platform debian:12",
  );
  await cluster.run("vm update dev --cpus 2");
  await web.logIn(await cluster.user("ann", "admin"));

  await web.go("vms/dev/console");
  await web.type("cat /etc/os-release");
  await expect(web.screen).toContainText("Debian");
  await shoot("vm-console");
  await web.go("vms/dev/shell");
  await expect(web.screen).toContainText("root@dev");
  await web.type(
    "ls -l --color /; for i in 1 4 2 6 3; do head -c ${i}M /dev/urandom >/home/data; sync; sleep 4; done; df -h /home",
  );
  await expect(web.screen).toContainText("Mounted on");
  await shoot("vm-shell");
  for (const tab of ["overview", "logs", "events", "placement", "spec", "snapshots"]) {
    await web.go(`vms/dev/${tab}`);
    await shoot(`vm-${tab}`);
  }
  for (const view of [
    "",
    "volumes",
    "images",
    "networks",
    "events",
    "create",
    "backups",
    "?view=table",
    "nodes/n1",
    "nodes",
  ]) {
    await web.go(view);
    await shoot(view.replace(/\W/g, "") || "cluster");
  }
  await web.button("Drain n1").click();
  await shoot("drain");
  await web.cancel();
  await web.go("create/file");
  await web.fill({ "Compose file or spec file": compose, Project: "shop" });
  await web.button("Show plan").click();
  await expect(web.row("Plan", "app")).toBeVisible();
  await shoot("deploy");

  await web.go("?lose=n3");
  await shoot("what-if");

  await web.go("");
  cluster.kill("n3");
  await expect(page.getByRole("timer")).toBeVisible();
  const { y } = (await page.getByRole("heading", { name: "Latest events" }).boundingBox())!;
  await page.screenshot({ path: "../docs/web.png", fullPage: true, clip: { x: 0, y: 0, width: 1280, height: y } });
  await shoot("host-lost");
  cluster.kill("n2");
  await expect(page.getByRole("alert")).toContainText("No quorum");
  await shoot("no-quorum");
});
