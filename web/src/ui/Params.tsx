// Controls whose values are parameters of the URL.
import { param, setParam } from "../state/route";

export function Search({ label }: { label: string }) {
  return (
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      value={param("q")}
      onInput={(e) => setParam("q", e.currentTarget.value)}
    />
  );
}

export function Choice({
  name,
  label,
  none,
  options,
}: {
  name: string;
  label: string;
  none: string;
  options: string[];
}) {
  const value = param(name);
  return (
    <select
      aria-label={label}
      class={value && "chosen"}
      value={value}
      onChange={(e) => setParam(name, e.currentTarget.value)}
    >
      <option value="">{none}</option>
      {[...new Set([...options, value])].map((option) => option && <option key={option}>{option}</option>)}
    </select>
  );
}
