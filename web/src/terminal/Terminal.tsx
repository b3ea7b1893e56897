import type { VM } from "@api/vm";
import { signal } from "@preact/signals";
import type { Terminal as Screen } from "@xterm/xterm";
import { useEffect, useRef, useState } from "preact/hooks";
import { Input } from "../actions/Input";
import { problemOf, type Problem } from "../api/problem";
import { plain } from "../text/plain";
import { Section } from "../ui/Section";
import { connectConsole } from "./console";
import { connectMainProgram, connectShell } from "./program";

/** Connects a screen to a VM until the result is called. report gets the reason of an interruption, or nothing after its end. */
export type Connect = (screen: Screen, vm: VM, report: (problem?: Problem) => void) => () => void;

interface Props {
  vm: VM;
  /** A visible terminal gets the focus when this value changes. */
  visit: string;
}

export const Shell = ({ vm, visit }: Props) => (
  <Terminal
    title="A new shell in the guest"
    command={["exec", "-it", vm.name, "sh"]}
    vm={vm}
    visit={visit}
    connect={connectShell}
  />
);

/** The serial console. The program of a container image does not read that, but may have a terminal of its own. */
export function Console({ vm, visit }: Props) {
  const source = vm.effectiveSpec?.source;
  if (source?.case === "boot" && source.value.program?.terminal) {
    return (
      <Terminal
        title="Terminal of the main program"
        command={["attach", vm.name]}
        vm={vm}
        visit={visit}
        connect={connectMainProgram}
      />
    );
  }
  return (
    <Terminal
      title="Serial console"
      command={["vm", "console", vm.name]}
      vm={vm}
      visit={visit}
      connect={connectConsole}
    />
  );
}

const readsAloud = signal("");

function Terminal({
  title,
  command,
  vm,
  visit,
  connect,
}: Props & { title: string; command: string[]; connect: Connect }) {
  const element = useRef<HTMLDivElement>(null);
  const exit = useRef<HTMLParagraphElement>(null);
  const [screen, setScreen] = useState<Screen>();
  const [problem, setProblem] = useState<Problem>();
  const [attempt, setAttempt] = useState(0);

  useEffect(() => {
    // xterm.js is as large as the rest of the page, so it loads on demand.
    import("./screen").then(
      ({ openScreen }) => element.current && setScreen(openScreen(element.current, () => exit.current?.focus())),
      (error) => setProblem(problemOf(error)),
    );
  }, []);

  useEffect(() => {
    if (!screen) return;
    setProblem(undefined);
    screen.reset();
    return connect(screen, vm, setProblem);
  }, [screen, connect, attempt]);

  useEffect(() => screen?.focus(), [screen, visit, attempt]);

  useEffect(() => {
    if (screen) screen.options.screenReaderMode = !!readsAloud.value;
  }, [screen, readsAloud.value]);

  useEffect(() => () => screen?.dispose(), [screen]);

  return (
    <Section title={title} command={command}>
      {problem && (
        <div class="note warn with-button">
          <p role="alert">{plain(problem.message)}</p>
          <button class="quiet" onClick={() => setAttempt(attempt + 1)}>
            Connect again
          </button>
        </div>
      )}
      <div class="screen">
        <div ref={element} />
      </div>
      <div class="title-row muted">
        <p ref={exit} tabIndex={-1}>
          Ctrl-] leaves the terminal.
        </p>
        <Input
          type="checkbox"
          label="Screen reader mode"
          value={readsAloud.value}
          onValue={(value) => (readsAloud.value = value)}
        />
      </div>
    </Section>
  );
}
