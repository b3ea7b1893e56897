/** A bar that illustrates the numbers beside it. */
export function Meter({ value, max }: { value: number; max: number }) {
  return (
    <span class="meter" aria-hidden>
      <span style={{ width: `${Math.min(100, (100 * value) / (max || 1))}%` }} />
    </span>
  );
}
