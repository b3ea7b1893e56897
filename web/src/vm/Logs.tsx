import type { VM } from "@api/vm";
import { useEffect, useState } from "preact/hooks";
import { Input } from "../actions/Input";
import { followLog } from "../api/logs";
import type { Problem } from "../api/problem";
import { sleep } from "../api/repeat";
import { isNixOS } from "../model/vm";
import { flag } from "../text/shell";
import { ProblemNote } from "../ui/Answer";
import { Log } from "../ui/Log";
import { Section } from "../ui/Section";

const keptCharacters = 64 * 1024;
const keptLines = 1000;

export function Logs({ vm }: { vm: VM }) {
  const [build, setBuild] = useState("");
  const [text, setText] = useState("");
  const [problem, setProblem] = useState<Problem>();

  useEffect(() => {
    const decoder = new TextDecoder();
    let tail = "";
    function append(data: Uint8Array) {
      tail = (tail + decoder.decode(data, { stream: true })).slice(-keptCharacters);
      return sleep(0);
    }
    const stop = followLog({ name: vm.name, build: !!build, tailBytes: BigInt(keptCharacters) }, append, setProblem);
    // A guest can write faster than the page can render.
    const timer = setInterval(() => setText(tail.split("\n").slice(-keptLines).join("\n")), 250);
    return () => {
      stop();
      clearInterval(timer);
    };
  }, [build]);

  return (
    <Section
      title="Logs"
      command={["logs", "--follow", ...flag("--build", !!build), vm.name]}
      tools={isNixOS(vm) && <Input type="checkbox" label="Log of the build" value={build} onValue={setBuild} />}
    >
      <ProblemNote problem={problem} />
      {text ? <Log label="Output of the VM" text={text} /> : !problem && <p class="empty">No output yet.</p>}
    </Section>
  );
}
