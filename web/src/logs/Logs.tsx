import type { VM } from "@api/vm";
import { useEffect, useMemo, useState } from "preact/hooks";
import { api } from "../api/client";
import { problemOf } from "../api/problem";
import { repeat, sleep } from "../api/repeat";
import { localTime, sentence } from "../text/format";
import { lastVersion, LogView } from "../ui/Log";
import { Prose } from "../ui/Prose";
import { LogEnd, merge, type Line } from "./merge";

/** As in FollowLogsRequest. */
const maxLogs = 64;

interface Props {
  vms: VM[];
  build?: boolean;
  maxLines?: number;
}

/** The output of some VMs or containers, merged by time. */
export function Logs({ vms, build = false, maxLines = 1000 }: Props) {
  const sources = vms.slice(0, maxLogs);
  const { lines, problems } = useLogs(sources, build, maxLines);

  const names = sources.map((vm) => vm.name);
  const rows = useMemo(() => renderLines(lines, names), [lines]);
  return (
    <>
      <ul class="remarks">
        {vms.length > maxLogs && (
          <li class="warn">
            These are the logs of the first {maxLogs} of {vms.length} VMs.
          </li>
        )}
        {problems.map((problem) => (
          <li class="warn">
            <Prose text={sentence(problem)} />
          </li>
        ))}
      </ul>
      {lines.length ? <LogView label="Output">{rows}</LogView> : <p class="empty">No output yet.</p>}
    </>
  );
}

function renderLines(lines: Line[], names: string[]) {
  const nameWidth = Math.max(...names.map((name) => name.length));
  return lines.map(({ source, time, text, isNote }) => (
    <span class={isNote ? "line warn" : "line"}>
      {time > 0 && <time>{localTime(time)} </time>}
      {names.length > 1 && <b class={`source-${names.indexOf(source) % 3}`}>{source.padEnd(nameWidth)} </b>}
      {`${lastVersion(text)}\n`}
    </span>
  ));
}

function useLogs(sources: VM[], build: boolean, maxLines: number) {
  const [shown, setShown] = useState({ lines: [] as Line[], problems: [] as string[] });
  const key = sources.map((vm) => `${vm.name} ${vm.uid}`).join();

  useEffect(() => {
    const maxBytes = 1024 * Math.min(64, Math.ceil(256 / sources.length));
    const logs = sources.map(({ name }) => ({
      name,
      build,
      tailBytes: BigInt(maxBytes),
      timestamps: !build,
      savedTails: true,
    }));
    const ends = new Map<string, LogEnd>();
    const problems = new Map<string, string>();
    let hasChanged = true;

    async function follow(signal: AbortSignal) {
      // Each stream begins with the ends of the logs. The old lines stay in view until those arrive.
      const fresh = new Map(sources.map(({ name }) => [name, new LogEnd(name, maxBytes, maxLines)]));

      for await (const { name, part, problem } of api.web.followLogs({ logs }, { signal })) {
        signal.throwIfAborted();
        const end = fresh.get(name);
        if (end && part?.data.length) {
          end.add(part);
          ends.set(name, end);
        }
        problems.set(name, problem);
        hasChanged = true;
        await sleep(0);
      }
    }

    function fail(error: unknown) {
      for (const { name } of sources) problems.set(name, problemOf(error).message);
      hasChanged = true;
    }

    function show() {
      if (!hasChanged) return;
      hasChanged = false;
      setShown({
        lines: merge([...ends.values()]).slice(-maxLines),
        problems: [...new Set(problems.values())].filter(Boolean),
      });
    }

    const stop = repeat(2000, follow, fail);
    const timer = setInterval(show, 400); // a guest can write faster than the page can render
    return () => {
      stop();
      clearInterval(timer);
    };
  }, [key, build]);

  return shown;
}
