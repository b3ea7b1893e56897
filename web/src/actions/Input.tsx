import { useId } from "preact/hooks";
import type { Field } from "./action";

export function Input({ value, onValue, ...field }: Field & { value: string; onValue: (value: string) => void }) {
  const id = useId();
  if (field.type === "checkbox") {
    return (
      <label class="check">
        <input type="checkbox" checked={!!value} onChange={(e) => onValue(e.currentTarget.checked ? "on" : "")} />
        {field.label}
      </label>
    );
  }
  const common = {
    id,
    value,
    required: field.required,
    "aria-describedby": field.hint && `${id}-hint`,
    onInput: (e: { currentTarget: { value: string } }) => onValue(e.currentTarget.value),
  };
  return (
    <div class="field">
      <label for={id}>{field.label}</label>
      {field.options ? (
        <select {...common}>
          <option value="">{field.placeholder}</option>
          {field.options.map((option) => (
            <option>{option}</option>
          ))}
        </select>
      ) : field.type === "number" ? (
        <input {...common} type="number" min={1} required />
      ) : (
        <input
          {...common}
          placeholder={field.placeholder}
          pattern={field.pattern}
          list={field.suggestions && `${id}-list`}
          autocomplete="off"
          spellcheck={false}
        />
      )}
      {field.suggestions && (
        <datalist id={`${id}-list`}>
          {field.suggestions.map((text) => (
            <option value={text} />
          ))}
        </datalist>
      )}
      {field.hint && <small id={`${id}-hint`}>{field.hint}</small>}
    </div>
  );
}
