import { mkdtempSync, readdirSync, readFileSync, readlinkSync, rmSync, writeFileSync } from "node:fs";
import { homedir, tmpdir } from "node:os";
import { basename, dirname } from "node:path";
import { fileURLToPath } from "node:url";
import { shell, start, type Env } from "./program";

const cache = process.env.BLIXARD_CACHE ?? `${process.env.XDG_CACHE_HOME ?? `${homedir()}/.cache`}/blixard`;
const guestPath = "/usr/sbin:/usr/bin:/sbin:/bin";

/** A cluster of 'blixard cluster dev', with the nodes n1, n2 and so on. */
export class Cluster {
  private constructor(
    readonly dir: string,
    readonly env: Env,
    private readonly stopNodes: () => Promise<void>,
  ) {}

  static async start(nodeCount: number) {
    const dir = mkdtempSync(`${tmpdir()}/blixard-web-`);
    const flags = ["--memory=8GiB", "--disk=200GiB", "--vcpus=8", "--kvm=no", "--network-mode=rootless"].map(
      (flag) => `--serve-flag=${flag}`,
    );
    const env = { XDG_CONFIG_HOME: `${dir}/config` };
    // With the default lease, the countdown of a lost host would end before a test has checked it.
    const { match, stop } = await start(
      ["cluster", "dev", "--dir", `${dir}/up`, `--nodes=${nodeCount}`, "--lease=15s", ...flags],
      env,
      /BLIXARD_SERVER=(\S+)\n/,
    );
    return new Cluster(dir, { ...env, BLIXARD_SERVER: match[1]! }, stop);
  }

  async stop() {
    await this.stopNodes();
    rmSync(this.dir, { recursive: true, force: true });
  }

  run = (args: string) => shell(`blixard ${args}`, this.env);

  hostOf = async (vm: string): Promise<string> => JSON.parse(await this.run(`vm get ${vm} -o json`)).status.node;

  /** Creates a VM that is only a process, and so needs no CPU time. */
  createIdle = (name: string, flags = "") => this.run(`vm create ${name} ${flags} --process -- /bin/sleep infinity`);

  /** Logs a new user in, and returns the environment with that user's context. */
  async user(name: string, role: string) {
    const env = { XDG_CONFIG_HOME: `${this.dir}/${name}` };
    await shell(`blixard login ${await this.run(`user invite ${name} --role ${role} -o name`)}`, env);
    return env;
  }

  /** Imports the files from scripts/setup as the image debian:12. */
  importDebian() {
    return this.importImage("debian:12", [`${cache}/images/debian.tar`], { Cmd: ["bash"], Env: [`PATH=${guestPath}`] });
  }

  /** Imports Debian's PostgreSQL as postgres:17, with an entry point that takes the steps of the official one. */
  async importPostgres() {
    const testdata = fileURLToPath(new URL("../../../cmd/blixard/e2e/testdata", import.meta.url));
    const entryLayer = `${this.dir}/entry.tar`;
    await shell(`tar -cf '${entryLayer}' --mode=755 -C '${testdata}' postgres-entrypoint.sh`);

    const data = "/var/lib/postgresql/data";
    await this.importImage("postgres:17", [`${cache}/images/postgres.tar`, entryLayer], {
      Entrypoint: ["/postgres-entrypoint.sh"],
      Cmd: ["postgres"],
      Env: [`PATH=/usr/lib/postgresql/15/bin:${guestPath}`, `PGDATA=${data}`],
      Volumes: { [data]: {} },
    });
  }

  private async importImage(reference: string, layers: string[], config: object) {
    const digests = await Promise.all(layers.map((layer) => shell(`sha256sum '${layer}'`)));
    const rootfs = { type: "layers", diff_ids: digests.map((line) => `sha256:${line.slice(0, 64)}`) };
    const write = (name: string, value: object) => writeFileSync(`${this.dir}/${name}`, JSON.stringify(value));
    write("config.json", { architecture: "amd64", os: "linux", config, rootfs });
    write("manifest.json", [
      { Config: "config.json", RepoTags: [reference], Layers: layers.map((layer) => basename(layer)) },
    ]);

    const files = layers.map((layer) => `-C '${dirname(layer)}' '${basename(layer)}'`).join(" ");
    await this.run(`image load -i - < <(tar -c -C '${this.dir}' manifest.json config.json ${files})`);
  }

  /** Kills the daemon and the VMs of a node: the processes that use its own run directory. */
  kill(name: string) {
    const nodes: { name: string; run: string; pid: number }[] = JSON.parse(
      readFileSync(`${this.dir}/up/up.json`, "utf8"),
    ).nodes;
    const { run, pid: daemon } = nodes.find((node) => node.name === name) ?? {};
    if (!run || !daemon) throw new Error(`${name} does not run`);
    process.kill(daemon, "SIGKILL"); // first, or it would report the end of its VMs
    for (const pid of readdirSync("/proc").map(Number).filter(Boolean)) {
      try {
        if ((readFileSync(`/proc/${pid}/cmdline`) + readlinkSync(`/proc/${pid}/cwd`)).includes(run))
          process.kill(pid, "SIGKILL");
      } catch {
        // The process has ended, or belongs to another user.
      }
    }
  }
}
