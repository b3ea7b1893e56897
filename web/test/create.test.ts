import { splitWords } from "../src/text/shell";
import { expect, test } from "./harness";
import { shell } from "./harness/program";
import { serveImage } from "./harness/registry";

test("the form starts PostgreSQL with a variable, a volume, a network and copies", async ({ page, web, cluster }) => {
  await cluster.importPostgres();
  await cluster.run("network create back");
  await web.link("New VM").click();
  const alert = page.getByRole("alert");

  const markOf = (label: string) =>
    page.locator("label", { hasText: label }).evaluate((e) => getComputedStyle(e, "::after").content);
  expect(await markOf("Image")).toContain("required");
  expect(await markOf("Variables")).toBe("none");

  await test.step("mistakes show before the form is submitted", async () => {
    await web.fill({ Image: "postgres:17", Name: "db", "Memory in MiB": "1000000" });
    await expect(alert).toContainText("no host can run the VM");
    await web.fill({ "Memory in MiB": "256", Volumes: "/etc:/host" });
    await expect(alert).toContainText('"/etc:/host" is not a volume');
    await expect(web.button("Create VM")).toBeDisabled();
    await web.audit();
  });

  await test.step("a refusal after the pull leaves no volume", async () => {
    await web.fill({ Image: await serveImage(), Volumes: "pgdata:/var/lib/postgresql/data" });
    await web.button("Create VM").click();
    await expect(alert).toContainText("has no default command");
    await expect.poll(() => cluster.run("volume list -o name")).toBe("");
  });

  await web.fill({
    Image: "postgres:17",
    Variables: "POSTGRES_PASSWORD=a b=c\nPOSTGRES_INITDB_ARGS=--no-sync",
    Command: "-c 'cluster_name=from the form'",
  });
  await web.field("Network").selectOption("back");
  await web.field("Copies").selectOption("2");
  await expect(page.getByRole("list", { name: "Plan" })).toContainText("The volume pgdata is created");
  await web.audit();
  await web.button("Create VM").click();

  await expect(web.row("Disks", "Volume pgdata")).toContainText(/writer.*in sync/);
  const address = await web.row("Addresses", "back").getByRole("cell").nth(1).innerText();
  await web.link("Logs").click();
  await expect(web.log).toContainText("ready to accept connections", { timeout: 600_000 });
  const query = `psql -h ${address} -U postgres -Atc 'show cluster_name'`;
  expect(await cluster.run(`exec -e 'PGPASSWORD=a b=c' db ${query}`)).toBe("from the form");

  await test.step("the images are only those of the user", async () => {
    await web.go("images");
    await expect(page.locator("tbody td:first-child")).toHaveText([/empty:1$/, "postgres:17"]);
  });
});

test("a command is split as a shell splits it", async () => {
  for (const line of ["a  b", `sh -c 'echo "a b"'`, String.raw`a\ b "c\"d\n" ''`, `--name="a b"c`]) {
    const words = splitWords(line)?.map((word) => `[${word}]`);
    expect(words?.join("")).toBe(await shell(`printf '[%s]' ${line}`));
  }
  expect(splitWords("echo 'a")).toBeUndefined();
});
