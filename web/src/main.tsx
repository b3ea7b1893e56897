import { render } from "preact";

// Each import runs in a task of its own. Together, the descriptors of the API and the views would block the page.
await import("@api/spec");
await (await import("./api/login")).logIn();
await import("./api/client");
(await import("./state/cluster")).followCluster();
(await import("./state/status")).followStatus();
(await import("./state/nodes")).followNodes();
(await import("./state/alerts")).followAlerts();
const { App } = await import("./frame/App");

render(<App />, document.body);
