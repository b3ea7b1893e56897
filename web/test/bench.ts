// Measures the tasks of the page. 'blixard web' is real, and a stand-in plays the large cluster.
import { expect, test } from "@playwright/test";
import { sleep } from "../src/api/repeat";
import { startLargeCluster, vmCount } from "./harness/large";
import { startWeb } from "./harness/program";

/** An event of Chromium's trace. dur is by the clock and tdur by the CPU, both in microseconds. */
type TraceEvent = { name: string; tid: number; dur?: number; tdur?: number };

const mark = "thread of the page";

function describeTasks(events: TraceEvent[]) {
  // The trace also has the pages of Chromium's own interface.
  const thread = events.find((e) => e.name === mark)!.tid;
  const tasks = events.filter((e) => e.name === "RunTask" && e.tid === thread);
  const longest = (time: "dur" | "tdur") => Math.round(tasks.reduce((max, e) => Math.max(max, e[time] ?? 0), 0) / 1000);
  return `the longest of ${tasks.length} tasks took ${longest("dur")} ms by the clock, and ${longest("tdur")} ms of CPU time`;
}

test("100 hosts with 5,000 VMs, of which 100 change each second", async ({ page, browser }, info) => {
  const cluster = await startLargeCluster();
  const server = await startWeb(cluster.env);
  // Playwright's locators walk the whole document, and would be the longest tasks.
  const tiles = (count: number) =>
    page.waitForFunction((n) => document.getElementsByClassName("tile").length === n, count, { polling: 100 });
  const go = (path: string) => page.evaluate((path) => (location.hash = path), path);

  async function measure(phase: string, run: () => Promise<unknown>) {
    await browser.startTracing(undefined, {
      categories: ["-*", "blink.user_timing", "disabled-by-default-devtools.timeline"],
    });
    const began = Date.now();
    await run();
    const took = ((Date.now() - began) / 1000).toFixed(1);
    await sleep(1000);
    await page.evaluate((name) => void performance.mark(name), mark);
    const { traceEvents } = JSON.parse(String(await browser.stopTracing()));
    console.log(`${phase} (${took} s): ${describeTasks(traceEvents)}`);
  }

  try {
    await measure("load", () => page.goto(server.loginFile, { waitUntil: "commit" }).then(() => tiles(vmCount)));
    await measure("watch", () => sleep(30_000));
    await measure("scroll", async () => {
      for (const pixels of [...Array(10).fill(400), -4000]) await page.mouse.wheel(0, pixels).then(() => sleep(200));
    });
    await measure("search", () => go("/?q=vm-49").then(() => tiles(111)));
    await measure("end the search", () => go("/").then(() => tiles(vmCount)));
    await page.screenshot({ path: info.outputPath("large.png") });
    await measure("events", () => go("/events").then(() => sleep(5000)));
    await measure("table", () => go("/?view=table").then(() => sleep(10_000)));
    await measure("sort by CPU", () => go("/?view=table&sort=-CPU+used").then(() => sleep(10_000)));
    await expect(page.locator("tbody tr").first()).toContainText("100%");
    await expect(page.getByText("Live", { exact: true })).toBeVisible();
  } finally {
    await server.stop();
    cluster.stop();
  }
});
