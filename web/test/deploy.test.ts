import { existsSync, writeFileSync } from "node:fs";
import { expect, test } from "./harness";
import type { WebConsole } from "./harness/console";
import { programPath, shell } from "./harness/program";

async function plan(web: WebConsole, text: string) {
  await web.go("create/file");
  await web.fill({ "Compose file or spec file": text, Project: "shop" });
  await web.button("Show plan").click();
}

const spec = "name: job\nprocess: {argv: [/bin/sleep, infinity]}\n";

test("a pasted spec is planned and deployed", async ({ page, web, cluster }) => {
  await cluster.createIdle("other");
  await plan(web, `${spec}memroy: 64MiB`);
  await expect(page.getByRole("alert")).toContainText(/^line 3: .*memory/);
  await plan(web, `${spec}memory: 1TiB`);
  await expect(page.getByRole("alert")).toContainText("cannot deploy the VM");
  await expect(web.button("Deploy")).toBeHidden();
  await plan(web, spec);
  await expect(web.row("Plan", "job")).toContainText("new");
  await expect(page.getByText(/job runs .* on its host/)).toBeVisible();
  await web.fill({ "Type shop to confirm": "shop" });
  await web.audit();
  await web.button("Deploy").click();
  await page.getByRole("link", { name: "Show the project" }).click();
  await expect(web.row("Services", "Running")).toHaveText([/job/]);

  await test.step("an outdated plan is refused", async () => {
    await plan(web, `${spec}memory: 64MiB`);
    await expect(web.row("Plan", "job")).toContainText("changed");
    await cluster.run("vm update job --cpus 2");
    await web.button("Deploy").click();
    await expect(page.getByRole("alert")).toContainText("the plan has changed");

    await web.button("Show plan").click();
    await expect(web.row("Plan", "job")).toContainText("vcpus");
    await cluster.run("project delete shop --yes");
    await web.button("Deploy").click();
    await expect(page.getByRole("alert")).toContainText("the plan has changed");
    expect(await cluster.run("vm list -o name")).toBe("other");
  });
});

test("a pasted compose file gets no variable and no login of this machine", async ({ page, web, cluster }) => {
  await cluster.importDebian();
  await web.logIn({ ...cluster.env, PRIVATE: "hunter2" });
  await plan(
    web,
    `services:
  app:
    image: debian:12
    mem_limit: 64m
    command: sleep infinity
    environment: [PRIVATE, "COPY=[\${PRIVATE}]"]
    configs: [note]
configs: {note: {content: "note=[\${PRIVATE}]"}}`,
  );
  await expect(page.getByText(/"PRIVATE" variable is not set/)).toBeVisible();
  await web.button("Deploy").click();
  await expect(page.getByText("The deploy is complete.")).toBeVisible();
  await web.audit();
  const vm = await cluster.run("vm list -o name");
  expect(await cluster.run(`exec ${vm} sh -c 'echo "[$PRIVATE]" $COPY $(cat /note)'`)).toBe("[] [] note=[]");

  await test.step("a failed pull does not ask Docker's credential helper", async () => {
    const { dir } = cluster;
    const env = { ...cluster.env, DOCKER_CONFIG: dir, PATH: `${dir}:${programPath}` };
    writeFileSync(`${dir}/config.json`, '{"credsStore": "spy"}');
    writeFileSync(`${dir}/docker-credential-spy`, `#!/bin/sh\ntouch '${dir}/asked'; exit 1`, { mode: 0o700 });
    await web.logIn(env);
    await plan(web, "services: {app: {image: '127.0.0.1:1/private'}}");
    await web.button("Deploy").click();
    await expect(page.getByRole("alert")).toContainText("127.0.0.1");
    expect(existsSync(`${dir}/asked`)).toBe(false);
    await shell("! blixard pull 127.0.0.1:1/private", env);
    expect(existsSync(`${dir}/asked`)).toBe(true);
  });
});
