import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export type Env = Record<string, string>;

export const programPath = `${fileURLToPath(new URL("../../../bin", import.meta.url))}:${process.env.PATH}`;

const inherited = Object.entries(process.env).filter(([name]) => !/^BLIXARD_(SERVER|TOKEN|CONTEXT)$/.test(name));
const base = { ...Object.fromEntries(inherited), PATH: programPath };

/** Runs a line in bash, with the programs of scripts/build, and returns its output. */
export async function shell(line: string, env: Env = {}) {
  return (await promisify(execFile)("bash", ["-ec", line], { env: { ...base, ...env } })).stdout.trim();
}

/** Starts blixard, and waits until its output matches a pattern. */
export async function start(args: string[], env: Env, pattern: RegExp) {
  const child = spawn("blixard", args, { env: { ...base, ...env } });
  const exited = once(child, "exit");
  let output = "";
  const match = await new Promise<RegExpMatchArray>((resolve, reject) => {
    child.stderr.on("data", (data) => (output += data));
    child.stdout.on("data", (data) => {
      const match = (output += data).match(pattern);
      if (match) resolve(match);
    });
    exited.then(() => reject(new Error(`blixard ${args[0]} has ended: ${output}`)), reject);
  });
  async function stop() {
    child.kill();
    await exited;
  }
  return { match, stop };
}

export async function startWeb(env: Env, args = ["--no-open"]) {
  const { match, stop } = await start(["web", ...args], env, /(http:\S+)\. [^]*(file:\S+)\n/);
  return { origin: match[1]!, loginFile: match[2]!, stop };
}
