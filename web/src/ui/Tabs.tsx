/** Links to views, of which one is shown. */
export function Tabs({
  label,
  links,
  current,
  onChoose,
}: {
  label: string;
  links: [text: string, url: string][];
  current: string;
  /** Called also for the link to the current view. */
  onChoose?: () => void;
}) {
  return (
    <nav class="tabs" aria-label={label}>
      {links.map(([text, url]) => (
        <a key={url} href={url} aria-current={url === current ? "page" : undefined} onClick={onChoose}>
          {text}
        </a>
      ))}
    </nav>
  );
}
