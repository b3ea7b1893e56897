import type { CallOptions } from "@connectrpc/connect";
import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { problemOf, type Problem } from "../api/problem";
import { repeat } from "../api/repeat";

/** The newest answer to a call. A failure removes the older answer. */
export interface Query<T> {
  data?: T;
  problem?: Problem;
}

/** Without a limit, the older answer would stay for as long as the command retries a call. */
export const timeoutMs = 12_000;

const refreshes = signal(0);

/** Repeats all queries at once, after a change. */
export const refreshQueries = () => refreshes.value++;

/** Repeats a call after each pause. The key must change with the request. */
export function useQuery<T>(call: (options: CallOptions) => Promise<T>, key = "", pauseMs = 2000): Query<T> {
  const [result, setResult] = useState<Query<T> & { key: string }>({ key });
  useEffect(
    () =>
      repeat(
        pauseMs,
        async (signal) => setResult({ key, data: await call({ signal, timeoutMs }) }),
        (error) => setResult({ key, problem: problemOf(error) }),
      ),
    [key, refreshes.value],
  );
  return result.key === key ? result : {};
}

/** Makes a call once for each key. This is for calls that are slow, or that the cluster writes to its log. */
export function useAnswer<T>(call: (options: CallOptions) => Promise<T>, key = ""): Query<T> {
  const [result, setResult] = useState<Query<T> & { key: string }>({ key });
  useEffect(() => {
    const controller = new AbortController();
    function finish(answer: Query<T>) {
      if (!controller.signal.aborted) setResult({ key, ...answer });
    }

    call({ signal: controller.signal }).then(
      (data) => finish({ data }),
      (error) => finish({ problem: problemOf(error) }),
    );
    return () => controller.abort();
  }, [key]);
  return result.key === key ? result : {};
}
