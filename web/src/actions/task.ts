import { signal } from "@preact/signals";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { problemOf, type Problem } from "../api/problem";
import { refreshQueries } from "../state/query";

/** The failure of a task whose form the user has left. */
export const lateProblem = signal<Problem>();

/** Keeps the progress and the failure of what a form has started. The progress is empty while nothing runs. */
export function useTask() {
  const [progress, setProgress] = useState("");
  const [problem, setProblem] = useState<Problem>();
  const hasLeft = useRef(false);
  useLayoutEffect(() => () => void (hasLeft.current = true), []);

  function fail(error: unknown) {
    if (hasLeft.current) lateProblem.value = problemOf(error);
    else setProblem(problemOf(error));
  }

  function run(text: string, task: () => Promise<void>) {
    setProgress(text);
    setProblem(undefined);
    task()
      .then(refreshQueries, fail)
      .finally(() => setProgress(""));
  }
  return { progress, setProgress, problem, run };
}
