/** Links to views, of which one is shown. */
export function Tabs({
  label,
  links,
  current,
}: {
  label: string;
  links: [text: string, url: string][];
  current: string;
}) {
  return (
    <nav class="tabs" aria-label={label}>
      {links.map(([text, url]) => (
        <a key={url} href={url} aria-current={url === current ? "page" : undefined}>
          {text}
        </a>
      ))}
    </nav>
  );
}
