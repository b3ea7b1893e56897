import { Role } from "@api/access";
import { lateProblem } from "../actions/task";
import { chosenContext } from "../api/login";
import { AlertCount } from "../incident/Alerts";
import { IncidentLine } from "../incident/Incidents";
import { currentAt, watchState } from "../state/cluster";
import { hasRole, outage, user } from "../state/status";
import { capitalize, enumText, userText } from "../text/format";
import { ProblemNote } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { Prose } from "../ui/Prose";
import { Tabs } from "../ui/Tabs";
import { otherTheme, switchTheme } from "./theme";

const views = ["", "projects", "nodes", "volumes", "backups", "images", "networks", "events"];

export function Header({ view, isList }: { view: string; isList: boolean }) {
  return (
    <header>
      <div class="bar">
        <span class="brand">
          <img src="/icon.svg" alt="" width={16} height={16} />
          {chosenContext() ?? "Blixard"}
        </span>
        <Tabs
          label="Views"
          links={views.map((name) => [capitalize(name || "cluster"), `#/${name}`])}
          current={view === "vms" ? "#/" : `#/${view}`}
        />
        <AlertCount />
        <Connection />
        {user.value && (
          <span class="muted user" title={user.value.principal}>
            {userText(user.value.principal)} · {enumText(Role, user.value.role).toLowerCase()}
          </span>
        )}
        <button
          class="quiet theme"
          aria-label={`Use the ${otherTheme()} theme`}
          title={`Use the ${otherTheme()} theme`}
          onClick={switchTheme}
        />
        {hasRole(Role.EDITOR) &&
          (outage.value ? (
            <button disabled>New VM</button>
          ) : (
            <a class={view === "create" ? "button" : "button primary"} href="#/create">
              New VM
            </a>
          ))}
      </div>
      <Outage />
      {isList && <IncidentLine />}
      {lateProblem.value && (
        <div class="late">
          <ProblemNote problem={lateProblem.value} />
          <button onClick={() => (lateProblem.value = undefined)}>Dismiss</button>
        </div>
      )}
    </header>
  );
}

function Connection() {
  if (outage.value) return <Badge tone="bad" text="Not live" />;
  return watchState.value === "live" ? <Badge tone="good" text="Live" /> : <Badge tone="warn" text="Connecting" />;
}

function Outage() {
  if (!outage.value) return null;
  const { title, message, advice } = outage.value;
  const [reason = "", ...more] = capitalize(message)
    .replace(/\.?$/, ".")
    .split(/(?<=\.) /);
  return (
    <div class="outage bad" role="alert">
      <strong>
        {title}. {currentAt.value && "What runs now is unknown, and this page is out of date."}
      </strong>{" "}
      {reason} {advice && `Next: ${advice}.`}
      {more.length > 0 && (
        <details>
          <summary>What to do</summary>
          <Prose text={more.join(" ")} />
        </details>
      )}
    </div>
  );
}
