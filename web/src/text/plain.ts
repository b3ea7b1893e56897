const escapeSequence = /\x1b(\[[0-?]*[ -/]*[@-~]|[\]P^_][^\x07\x1b\n]*|[ -/]*[0-~])/g;
const invisible = /[^\P{Cc}\n\t]|\p{Bidi_Control}/gu;

/** Removes escape sequences, control characters and changes of the writing direction from untrusted text. */
export const plain = (text: string) => text.replace(escapeSequence, "").replace(invisible, "");
