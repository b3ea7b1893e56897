import { computed } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { ActionDialog } from "../actions/Actions";
import { chosenContext, login } from "../api/login";
import { Backups } from "../backup/Backups";
import { Cluster } from "../cluster/Cluster";
import { Create } from "../create/Create";
import { Events } from "../lists/Events";
import { Images } from "../lists/Images";
import { Networks } from "../lists/Networks";
import { Volumes } from "../lists/Volumes";
import { NodePage } from "../node/NodePage";
import { Nodes } from "../node/Nodes";
import { ProjectPage } from "../project/ProjectPage";
import { Projects } from "../project/Projects";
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
  // Of the characters that names can have, only the slash of VM/CONTAINER is encoded.
  const [view = "", name = "", tab = ""] = path.value.split("/").map((part) => part.replace("%2F", "/"));
  const title = view === "create" ? "New VM" : name || capitalize(view || "cluster");
  const main = useRef<HTMLElement>(null);
  useEffect(() => {
    document.title = [title, chosenContext(), "Blixard"].filter(Boolean).join(" · ");
    main.current?.focus({ preventScroll: true }); // screen readers begin at the new view
    scrollTo(0, 0);
  }, [view, title]);

  if (!login.value) return <LoggedOut />;
  return (
    <>
      <Header view={view} isList={!!view && !name} />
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
      return name ? <NodePage key={name} name={name} /> : <Nodes />;
    case "projects":
      return name ? <ProjectPage key={name} name={name} /> : <Projects />;
    case "backups":
      return <Backups />;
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
