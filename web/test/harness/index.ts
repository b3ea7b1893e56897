import { test as base, expect } from "@playwright/test";
import { Cluster } from "./cluster";
import { WebConsole } from "./console";

export { expect };

/** Each test gets a new cluster, and a browser that is logged in as its admin. */
export const test = base.extend<{ nodeCount: number; cluster: Cluster; web: WebConsole }>({
  nodeCount: [3, { option: true }],

  async cluster({ nodeCount }, use) {
    const cluster = await Cluster.start(nodeCount);
    await use(cluster);
    await cluster.stop();
  },

  async web({ page, cluster }, use) {
    const web = new WebConsole(page);
    const incidents: string[] = [];
    page.on("pageerror", (error) => incidents.push(`exception: ${error.stack}`));
    page.on("popup", (popup) => incidents.push(`popup: ${popup.url()}`));
    page.on("dialog", (dialog) => incidents.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
    page.on("console", (line) => /Content Security Policy|Trusted/.test(line.text()) && incidents.push(line.text()));
    page.on(
      "request",
      (request) => /^(file:|http:\/\/127\.0\.0\.1:)/.test(request.url()) || incidents.push(`request: ${request.url()}`),
    );
    try {
      await web.logIn(cluster.env);
      await use(web);
    } finally {
      await web.server?.stop();
    }
    expect(incidents).toEqual([]);
  },
});
