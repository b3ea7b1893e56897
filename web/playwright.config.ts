import { defineConfig } from "@playwright/test";
import { execSync } from "node:child_process";

export default defineConfig({
  testDir: "test",
  workers: 1,
  reporter: "list",
  // The limits only end a test that hangs. Guests may be emulated on a busy machine.
  timeout: 900_000,
  expect: { timeout: 120_000 },
  use: {
    actionTimeout: 60_000,
    viewport: { width: 1280, height: 800 },
    screenshot: "only-on-failure",
    launchOptions: {
      executablePath: process.env.CHROMIUM ?? execSync("command -v chromium", { encoding: "utf8" }).trim(),
      // No name leaves this machine. rebound.test plays the name of an attacker.
      args: ["--disable-gpu", "--host-resolver-rules=MAP rebound.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
    },
  },
  projects: [
    { name: "test", testMatch: "*.test.ts" },
    { name: "bench", testMatch: "bench.ts" },
    { name: "pictures", testMatch: "pictures.ts", use: { deviceScaleFactor: 1.5 } },
  ],
});
