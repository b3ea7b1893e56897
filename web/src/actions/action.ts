import type { Role } from "@api/access";
import type { CallOptions } from "@connectrpc/connect";
import type { ComponentChildren } from "preact";

export interface Field {
  label: string;
  /** The value of a checkbox is "" or "on". */
  type?: "text" | "lines" | "number" | "checkbox";
  initial?: string;
  required?: boolean;
  placeholder?: string;
  /** The least value of a number (default 1). */
  min?: number;
  hint?: string;
  /** The only values, besides the empty one, which shows the placeholder. */
  options?: (string | { value: string; text: string })[];
  suggestions?: string[];
}

/** What a running action can show in its form. */
export interface Reporter {
  /** Replaces the line beside the buttons. */
  progress(text: string): void;
  /** Shows the output of a command, and returns at its end. */
  follow(stream: AsyncIterable<{ output: string }>): Promise<void>;
}

/** A change of the cluster: who may make it, what the form asks, the command line, and the call. */
export interface Action<Name extends string = string, Plan = unknown> {
  verb: string;
  object: string;
  /** The heading of the form, and the full name of its button (default: the verb and the object). */
  title?: string;
  /** The name in the object, if that has further words. */
  name?: string;
  role: Role;
  effect: ComponentChildren;
  /** The name that the user must type, because data are lost. */
  destroys?: string;
  /** Returns a warning if these values can cost data. The user must then type the name of the object. */
  risk?(values: Record<Name, string>, plan?: Plan): string;
  fields?: Record<Name, Field>;
  /** In place of fields, if their options must be read first. */
  loadFields?(options: CallOptions): Promise<Record<Name, Field>>;
  command(values: Record<Name, string>): string[];
  /**
   * Tries the change without making it, as soon as the required fields have values, and after each edit.
   * The form shows a refusal at once, and can only be submitted with a plan.
   */
  plan?(values: Record<Name, string>, options: CallOptions): Promise<Plan>;
  preview?(plan: Plan): ComponentChildren;
  /** An element as the result replaces the form. */
  run(values: Record<Name, string>, report: Reporter, plan: Plan): Promise<unknown>;
}

/** Checks the functions of an action against the names of its fields, and against its plan. */
export const action = <Name extends string = never, Plan = unknown>(definition: Action<Name, Plan>) =>
  definition as Action;

export const titleOf = ({ title, verb, object }: Action) => title ?? `${verb} ${object}`;

/** Returns the fields of a request that keep it from changing a newer resource with the same name. */
export const identity = ({ name, uid }: { name: string; uid: string }) => ({ name, uid });
