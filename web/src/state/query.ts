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
const timeoutMs = 12_000;

const refreshes = signal(0);

/** Repeats all queries at once, after a change. */
export const refreshQueries = () => refreshes.value++;

/** Repeats a call every 2 s. The key must change with the request. */
export function useQuery<T>(call: (options: CallOptions) => Promise<T>, key = ""): Query<T> {
  const [result, setResult] = useState<Query<T> & { key: string }>({ key });
  useEffect(
    () =>
      repeat(
        2000,
        async (signal) => setResult({ key, data: await call({ signal, timeoutMs }) }),
        (error) => setResult({ key, problem: problemOf(error) }),
      ),
    [key, refreshes.value],
  );
  return result.key === key ? result : {};
}
