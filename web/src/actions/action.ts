import type { Role } from "@api/access";
import type { ComponentChildren } from "preact";

export interface Field {
  label: string;
  /** The value of a checkbox is "" or "on". */
  type?: "text" | "number" | "checkbox";
  initial?: string;
  required?: boolean;
  placeholder?: string;
  pattern?: string;
  hint?: string;
  /** The only values, besides the empty one, which shows the placeholder. */
  options?: string[];
  suggestions?: string[];
}

/** A change of the cluster: who may make it, what the form asks, the command line, and the call. */
export interface Action<Name extends string = string> {
  verb: string;
  object: string;
  /** The name in the object, if that has further words. */
  name?: string;
  role: Role;
  effect: string;
  /** The name that the user must type, because data are lost. */
  destroys?: string;
  /** Returns a warning if these values can cost data. The user must then type the name of the object. */
  risk?(values: Record<Name, string>): string;
  fields?: Record<Name, Field>;
  command(values: Record<Name, string>): string[];
  preview?(values: Record<Name, string>): ComponentChildren;
  /** An element as the result replaces the form. */
  run(values: Record<Name, string>, progress: (text: string) => void): Promise<unknown>;
}

/** Checks the functions of an action against the names of its fields. */
export const action = <Name extends string = never>(definition: Action<Name>) => definition as Action;

/** Returns the fields of a request that keep it from changing a newer resource with the same name. */
export const identity = ({ name, uid }: { name: string; uid: string }) => ({ name, uid });
