import type { State } from "../model/vm";

export const Badge = ({ text, tone }: State) => <span class={`badge ${tone}`}>{text}</span>;
