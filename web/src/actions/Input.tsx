import { useId } from "preact/hooks";
import type { Field } from "./action";

type Props = Field & { value: string; onValue: (value: string) => void };

export function Input(field: Props) {
  const id = useId();
  if (field.type === "checkbox") {
    return (
      <label class="check">
        <input
          type="checkbox"
          checked={!!field.value}
          onChange={(e) => field.onValue(e.currentTarget.checked ? "on" : "")}
        />
        {field.label}
      </label>
    );
  }

  return (
    <div class="field">
      <label for={id}>{field.label}</label>
      <Control id={id} field={field} />
      {field.hint && <small id={`${id}-hint`}>{field.hint}</small>}
    </div>
  );
}

function Control({ id, field }: { id: string; field: Props }) {
  const common = {
    id,
    value: field.value,
    required: field.required,
    "aria-describedby": field.hint && `${id}-hint`,
    onInput: (e: { currentTarget: { value: string } }) => field.onValue(e.currentTarget.value),
  };

  if (field.options) {
    return (
      <select {...common}>
        <option value="">{field.placeholder}</option>
        {field.options.map((option) =>
          typeof option === "string" ? <option>{option}</option> : <option value={option.value}>{option.text}</option>,
        )}
      </select>
    );
  }
  if (field.type === "number") return <input {...common} type="number" min={field.min ?? 1} required />;

  const forText = { ...common, placeholder: field.placeholder, autocomplete: "off", spellcheck: false };
  if (field.type === "lines") return <textarea {...forText} rows={3} wrap="off" />;
  if (!field.suggestions) return <input {...forText} />;

  return (
    <>
      <input {...forText} list={`${id}-list`} />
      <datalist id={`${id}-list`}>
        {field.suggestions.map((text) => (
          <option value={text} />
        ))}
      </datalist>
    </>
  );
}
