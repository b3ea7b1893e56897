/** Returns a word as bash and zsh must be given it. Invisible characters become escapes, so a pasted line has no surprises. */
export function quote(word: string) {
  if (/^[\w@+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
  // In fish, a backslash within the quotes could escape the closing one.
  if (!/[\p{Cc}\p{Cf}]/u.test(word)) return `'${word.replace(/['\\]/g, "'\\$&'")}'`;
  const escape = (character: string) =>
    Array.from(new TextEncoder().encode(character), (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  return `$'${word.replace(/[\p{Cc}\p{Cf}'\\]/gu, escape)}'`;
}

/** Returns a flag with its value, or nothing if the value is empty or false. */
export function flag(name: string, value?: string | boolean) {
  if (!value) return [];
  return value === true ? [name] : [name, value];
}

/** Splits a line at its spaces, with the quotes and backslashes of a shell. The result is undefined if a quote has no end. */
export function splitWords(line: string) {
  const piece = /'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)|[^\s'"\\]/g;
  const word = new RegExp(`(?:${piece.source})+`, "g");
  if (line.replace(word, "").trim()) return undefined;

  const unquote = (text: string, single?: string, double?: string, escaped?: string) =>
    single ?? double?.replace(/\\(["\\$`])/g, "$1") ?? escaped ?? text;
  return (line.match(word) ?? []).map((text) => text.replace(piece, unquote));
}
