import { AxeBuilder } from "@axe-core/playwright";
import { expect, test, type Page } from "@playwright/test";
import { shell, startWeb, type Env } from "./program";

/** Lines with names and numbers that mean something only inside Blixard, such as db.layer.1-173. */
const innerName = /.*([a-z]\.\d+-\d+\b|log entry|\bepoch\b).*/gi;

/** 'blixard web' in a browser, as a user operates it. */
export class WebConsole {
  server!: Awaited<ReturnType<typeof startWeb>>;
  private auditCount = 0;

  constructor(readonly page: Page) {}

  async logIn(env: Env) {
    await this.server?.stop();
    this.server = await startWeb(env);
    await this.page.goto(this.server.loginFile, { waitUntil: "commit" });
    await expect(this.page.getByText("Live", { exact: true })).toBeVisible();
    await expect(this.page.locator(".user")).toBeAttached();
  }

  async go(path: string) {
    await this.page.goto(`${this.server.origin}/#/${path}`);
    await this.page.evaluate(() => new Promise(requestAnimationFrame));
    await expect(this.page.getByText("Loading…")).toHaveCount(0);
  }

  button = (name: string) => this.page.getByRole("button", { name, exact: true });
  link = (name: string) => this.page.getByRole("link", { name, exact: true });
  field = (label: string) => this.page.getByLabel(label, { exact: true });
  host = (name: string) => this.page.getByRole("group", { name, exact: true });
  tile = (vm: string, host?: string) =>
    (host ? this.host(host) : this.page).getByRole("link", { name: new RegExp(`^${vm}, `) });
  row = (table: string, text: string | RegExp) =>
    this.page.getByRole("table", { name: table }).getByRole("row").filter({ hasText: text });

  get state() {
    return this.page.getByRole("status", { name: "State" });
  }

  get log() {
    return this.page.getByRole("log", { name: "Output", exact: true });
  }

  get dialog() {
    return this.page.getByRole("dialog");
  }

  /** The buttons of all actions that the view offers. */
  get actions() {
    return this.page.locator(".actions button");
  }

  get screen() {
    return this.page.locator(".xterm-rows:visible");
  }

  async type(line: string) {
    await this.page.locator(".xterm:visible").click();
    await this.page.keyboard.type(`${line}\n`);
  }

  async fill(values: Record<string, string | true>) {
    for (const [label, value] of Object.entries(values)) {
      await (value === true ? this.field(label).check() : this.field(label).fill(value));
    }
  }

  /** Presses the button of an action, and submits its form. */
  async act(button: string, values: Record<string, string | true> = {}) {
    const { dialog } = this;
    await this.button(button).click();
    await this.fill(values);
    await this.expectValidCommands();
    await dialog.locator("[type=submit]").click();
    await expect(dialog.filter({ hasNot: this.page.getByRole("alert") })).toBeHidden();
    expect(await dialog.allInnerTexts()).toEqual([]);
  }

  /** Cancels the form of an action. A closed dialog stays in the page until its close event. */
  async cancel() {
    await this.button("Cancel").click();
    await expect(this.page.locator("dialog")).toHaveCount(0);
  }

  /** Lets the real program parse each command line on the page. The timeout is rejected afterwards, so nothing runs. */
  async expectValidCommands() {
    for (const line of await this.page.locator(".command code").allTextContents()) {
      if (line.includes("cluster join")) continue; // for another machine
      const output = await shell(`! ${line} 2>&1`, { BLIXARD_TIMEOUT: "0s" });
      expect.soft(output, line).toMatch(/--timeout must be greater than 0|\.yaml.*no such file|not a (TTY|terminal)/);
    }
  }

  /** Checks the view with axe in both themes and on phones, and leaves a picture of each look in test-results. */
  async audit() {
    await this.expectValidCommands();
    const text = await this.page.locator("body").innerText();
    expect.soft(text.match(innerName), this.page.url()).toBeNull();

    this.auditCount++;
    for (const [colorScheme, width] of [
      ["dark", 360],
      ["light", 375],
      ["light", 1280],
    ] as const) {
      await this.page.emulateMedia({ colorScheme });
      await this.page.setViewportSize({ width, height: 800 });
      const { violations } = await new AxeBuilder({ page: this.page })
        .options({ preload: false })
        .setLegacyMode()
        .analyze();
      expect
        .soft(
          violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`)),
          this.page.url(),
        )
        .toEqual([]);
      expect
        .soft(await this.page.evaluate(() => document.documentElement.scrollWidth), this.page.url())
        .toBeLessThanOrEqual(width);

      const path = test.info().outputPath(`${this.auditCount}-${colorScheme}-${width}.png`);
      await this.page.screenshot({ path, fullPage: !(await this.dialog.count()) });

      const cutOff = await this.page
        .locator(".table")
        .evaluateAll((tables) => tables.filter((t) => t.scrollWidth > t.clientWidth).map((t) => t.ariaLabel));
      expect.soft(cutOff, `tables that are cut off at ${this.page.url()}`).toEqual([]);
    }
  }
}
