import type { Terminal } from "@xterm/xterm";

const maxPieceBytes = 32 * 1024;

/** Passes all that the user types or pastes to send, in pieces that the API accepts. */
export function onInput(screen: Terminal, send: (data: Uint8Array) => void) {
  return screen.onData((text) => {
    const data = new TextEncoder().encode(text);
    for (let i = 0; i < data.length; i += maxPieceBytes) send(data.subarray(i, i + maxPieceBytes));
  });
}
