import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { State } from "../model/vm";
import { Badge } from "./Badge";
import { Command } from "./Command";

interface Props {
  title: string;
  /** The arguments of the command that shows the same. */
  command?: string[];
  tools?: ComponentChildren;
  children: ComponentChildren;
}

function Titled({ heading: Heading, title, command, tools, children }: Props & { heading: "h1" | "h2" }) {
  const [showsCommand, setShowsCommand] = useState(false);
  return (
    <section class="stack">
      <div class="title-row">
        <div class="heading">
          <Heading>{title}</Heading>
          {command && (
            <button
              class="quiet reveal"
              aria-label={`CLI command for ${title}`}
              title="Show the command line"
              aria-expanded={showsCommand}
              onClick={() => setShowsCommand(!showsCommand)}
            />
          )}
        </div>
        {tools}
      </div>
      {command && (
        <div hidden={!showsCommand}>
          <Command args={command} />
        </div>
      )}
      {children}
    </section>
  );
}

export const Page = (props: Props) => <Titled heading="h1" {...props} />;
export const Section = (props: Props) => <Titled heading="h2" {...props} />;

interface HeadlineProps {
  title: string;
  kind: ComponentChildren;
  state: State;
  /** The actions. */
  children: ComponentChildren;
}

/** The first row of the page of one VM, node or project. */
export function Headline({ title, kind, state, children }: HeadlineProps) {
  return (
    <div class="title-row">
      <div class="words">
        <h1>{title}</h1>
        <p class="muted">{kind}</p>
        <span role="status" aria-label="State">
          <Badge {...state} />
        </span>
      </div>
      {children}
    </div>
  );
}
