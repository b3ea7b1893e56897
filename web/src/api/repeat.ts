export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Runs a task again and again, until the result is called. The task is aborted while the tab is hidden,
 * because all tabs share six connections.
 */
export function repeat(
  pauseMs: number,
  task: (signal: AbortSignal) => Promise<void>,
  onError: (error: unknown) => void,
) {
  let current = new AbortController();
  async function restart() {
    current.abort();
    const { signal } = (current = new AbortController());
    while (!document.hidden && !signal.aborted) {
      await task(signal).catch((error) => signal.aborted || onError(error));
      await sleep(pauseMs);
    }
  }
  document.addEventListener("visibilitychange", restart);
  void restart();
  return () => {
    document.removeEventListener("visibilitychange", restart);
    current.abort();
  };
}
