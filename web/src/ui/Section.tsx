import type { ComponentChildren } from "preact";
import { Command } from "./Command";

interface Props {
  title: string;
  /** The arguments of the command that shows the same. */
  command?: string[];
  tools?: ComponentChildren;
  children: ComponentChildren;
}

function Titled({ heading: Heading, title, command, tools, children }: Props & { heading: "h1" | "h2" }) {
  return (
    <section class="stack">
      <div class="title-row">
        <Heading>{title}</Heading>
        {command && <Command args={command} />}
        {tools}
      </div>
      {children}
    </section>
  );
}

export const Page = (props: Props) => <Titled heading="h1" {...props} />;
export const Section = (props: Props) => <Titled heading="h2" {...props} />;
