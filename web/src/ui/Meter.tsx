/** A bar that illustrates the numbers beside it. */
export function Meter({ value, max }: { value: number; max: number }) {
  return (
    <span class="meter" aria-hidden>
      <span style={{ width: `${Math.min(100, (100 * value) / (max || 1))}%` }} />
    </span>
  );
}

/** A figure above its bar. */
export function Gauge({ label, text, value, max }: { label?: string; text: string; value: number; max: number }) {
  return (
    <div class="gauge">
      {label && <span>{label}</span>}
      <span>{text}</span>
      <Meter value={value} max={max} />
    </div>
  );
}
