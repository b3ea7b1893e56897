import { computed } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { ActionDialog } from "../actions/Actions";
import { chosenContext, login } from "../api/login";
import { Cluster } from "../cluster/Cluster";
import { Create } from "../create/Create";
import { Events } from "../lists/Events";
import { Images } from "../lists/Images";
import { Networks } from "../lists/Networks";
import { Nodes } from "../lists/Nodes";
import { Volumes } from "../lists/Volumes";
import { currentAt, watchState } from "../state/cluster";
import { path } from "../state/route";
import { outage } from "../state/status";
import { capitalize } from "../text/format";
import { Copyable } from "../ui/Command";
import { Page } from "../ui/Section";
import { VMPage } from "../vm/VMPage";
import { Header } from "./Header";

const isLoaded = computed(() => !!currentAt.value);
const isOutdated = computed(() => !!outage.value || watchState.value !== "live");

export function App() {
  const [view = "", name = "", tab = ""] = path.value.split("/");
  const title = view === "vms" ? name : view === "create" ? "New VM" : capitalize(view || "cluster");
  const main = useRef<HTMLElement>(null);
  useEffect(() => {
    document.title = [title, chosenContext(), "Blixard"].filter(Boolean).join(" · ");
    main.current?.focus({ preventScroll: true }); // screen readers begin at the new view
    scrollTo(0, 0);
  }, [title]);

  if (!login.value) return <LoggedOut />;
  return (
    <>
      <Header view={view} />
      <main ref={main} tabIndex={-1} class={isOutdated.value ? "outdated" : undefined}>
        {isLoaded.value ? (
          <View view={view} name={name} tab={tab} />
        ) : (
          <h1 class="empty">{outage.value ? "The cluster is not available" : "Waiting for the cluster…"}</h1>
        )}
      </main>
      <footer>
        <a href="/licenses.txt">Licences</a>
      </footer>
      <ActionDialog />
    </>
  );
}

function View({ view, name, tab }: { view: string; name: string; tab: string }) {
  switch (view) {
    case "":
      return <Cluster />;
    case "vms":
      return <VMPage name={name} tab={tab} />;
    case "create":
      return <Create tab={name} />;
    case "nodes":
      return <Nodes />;
    case "volumes":
      return <Volumes />;
    case "images":
      return <Images />;
    case "networks":
      return <Networks />;
    case "events":
      return <Events />;
    default:
      return (
        <Page title="Not found">
          <p class="empty">The console has no view at this address.</p>
        </Page>
      );
  }
}

function LoggedOut() {
  return (
    <main class="logged-out panel stack">
      <h1>Not logged in</h1>
      <p class="muted">
        A login works for one browser, and ends with its command. Open the file that this command prints:
      </p>
      <Copyable line="blixard web" />
    </main>
  );
}
