// Turns the pieces of several logs into one list of lines.
import type { SavedTail, StreamVMLogsResponse } from "@api/vm";
import { time } from "../text/format";

export interface Line {
  /** The name of the VM or the container. */
  source: string;
  /** In milliseconds; 0: the log has no times. */
  time: number;
  text: string;
  /** The line is from the console, and not from the guest. */
  isNote?: boolean;
}

const timestamp = /^(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)) /;

/** The end of the log of one VM. */
export class LogEnd {
  /** The output on hosts that the VM has left, or that don't respond. */
  private readonly saved: Line[] = [];
  private text = "";
  private readonly decoder = new TextDecoder();

  constructor(
    private readonly source: string,
    private readonly maxCharacters: number,
    private readonly maxLines: number,
  ) {}

  add({ data, savedTail }: StreamVMLogsResponse) {
    if (savedTail) {
      const lines = this.parse(new TextDecoder().decode(data));
      const note = { source: this.source, time: lines.at(-1)?.time ?? 0, text: describe(savedTail), isNote: true };
      this.saved.push(...lines, note);
      return;
    }

    this.text += this.decoder.decode(data, { stream: true });
    if (this.text.length > this.maxCharacters) {
      const end = this.text.slice(-this.maxCharacters);
      this.text = end.slice(end.indexOf("\n") + 1) || end;
    }
  }

  /** Returns the lines with times that never decrease, so that sorting keeps their order whatever the clocks did. */
  lines() {
    let latest = 0;
    return [...this.saved, ...this.parse(this.text)].map((line) => {
      latest = Math.max(latest, line.time);
      return { ...line, time: latest };
    });
  }

  private parse(text: string): Line[] {
    const lines = text.split("\n");
    if (!lines.at(-1)) lines.pop();

    return lines.slice(-this.maxLines).map((line) => {
      const [prefix = "", stamp = ""] = line.match(timestamp) ?? [];
      return { source: this.source, time: Date.parse(stamp) || 0, text: line.slice(prefix.length) };
    });
  }
}

function describe({ node, saveTime, former }: SavedTail) {
  const host = former ? `its former host ${node}` : `${node}, which does not respond`;
  return `End of the output on ${host}, as saved at ${time(saveTime)}. The newest lines may be missing.`;
}

/** Returns the lines of all logs, the oldest first. */
export const merge = (logs: LogEnd[]) => logs.flatMap((log) => log.lines()).sort((a, b) => a.time - b.time);
