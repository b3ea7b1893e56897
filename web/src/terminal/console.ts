// The console of a VM: its log as output, and WriteVMConsole as input.
import type { Terminal } from "@xterm/xterm";
import { api, requireSameVM } from "../api/client";
import { followLog } from "../api/logs";
import { problemOf } from "../api/problem";
import { onInput } from "./input";
import type { Connect } from "./Terminal";

export const connectConsole: Connect = (screen, { name, uid }, report) => {
  const unsent: Uint8Array[] = [];
  async function type(data: Uint8Array) {
    if (unsent.push(data) > 1) return; // one call at a time keeps the order
    try {
      await requireSameVM({ name, uid });
      for (; unsent.length; unsent.shift())
        await api.guest.writeVMConsole({ name, data: unsent[0] }, { timeoutMs: 5000 });
    } catch (error) {
      unsent.length = 0;
      report({ message: `Not typed: ${problemOf(error).message}` });
    }
  }

  // The empty write records the audit event. The first input reports any error.
  api.guest.writeVMConsole({ name }).catch(() => {});

  screen.options.convertEol = true;
  const listeners = [onInput(screen, type), ...ignoreQueries(screen)];
  const stop = followLog(
    { name, tailBytes: 16384n },
    (data) => new Promise<void>((done) => screen.write(data, done)),
    report,
  );
  return () => {
    unsent.length = 0;
    stop();
    listeners.forEach((listener) => listener.dispose());
  };
};

/** Keeps the terminal from answering old queries in the log. The guest would get the answers as typed input. */
function ignoreQueries({ parser }: Terminal) {
  const ignore = () => true;
  const reports = [{ final: "c" }, { final: "n" }, { intermediates: "$", final: "p" }];
  return [
    ...["", "?", ">"].flatMap((prefix) => reports.map((id) => parser.registerCsiHandler({ prefix, ...id }, ignore))),
    ...[4, 10, 11, 12].map((color) => parser.registerOscHandler(color, ignore)),
    parser.registerDcsHandler({ intermediates: "$", final: "q" }, ignore),
  ];
}
