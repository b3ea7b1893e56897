import { signal } from "@preact/signals";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { problemOf, type Problem } from "../api/problem";
import { refreshQueries } from "../state/query";
import type { Reporter } from "./action";

/** The failure of a task whose form the user has left. */
export const lateProblem = signal<Problem>();

/** Keeps the progress, the output and the failure of what a form has started. The progress is empty while nothing runs. */
export function useTask() {
  const [progress, setProgress] = useState("");
  const [output, setOutput] = useState("");
  const [problem, setProblem] = useState<Problem>();
  const hasLeft = useRef(false);
  useLayoutEffect(() => () => void (hasLeft.current = true), []);

  function fail(error: unknown) {
    if (hasLeft.current) lateProblem.value = problemOf(error);
    else setProblem(problemOf(error));
  }

  async function follow(stream: AsyncIterable<{ output: string }>) {
    for await (const part of stream) setOutput((earlier) => earlier + part.output);
  }

  function run(text: string, task: (report: Reporter) => Promise<void>) {
    setProgress(text);
    setProblem(undefined);
    setOutput("");
    task({ progress: setProgress, follow })
      .then(refreshQueries, fail)
      .finally(() => setProgress(""));
  }

  return { progress, output, problem, run, forgetProblem: () => setProblem(undefined) };
}
