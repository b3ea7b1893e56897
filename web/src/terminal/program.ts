// A program in a VM, through the WebSocket of rpc/client/web/exec.go.
import { ExecVMRequestSchema, ExecVMResponseSchema, type ExecVMStart } from "@api/guest";
import { create, fromBinary, toBinary, type MessageInitShape } from "@bufbuild/protobuf";
import { login } from "../api/login";
import { onInput } from "./input";
import type { Connect } from "./Terminal";

const argv = ["/bin/sh", "-c", "command -v bash >/dev/null && exec bash; exec /bin/sh"];
const eraseLine = "\r\x1b[K";
const attachNote = "This is the main program of the VM. Its earlier output is in the logs.\r\n";

export const connectShell: Connect = (...args) =>
  connectProgram("shell", { argv, env: { TERM: "xterm-256color" } }, ...args);

export const connectMainProgram: Connect = (...args) => connectProgram("program", { attach: true }, ...args);

type Start = Partial<Pick<ExecVMStart, "argv" | "env" | "attach">>;

function connectProgram(noun: string, start: Start, ...[screen, { name, uid }, report]: Parameters<Connect>) {
  const socket = new WebSocket(`ws://${location.host}/exec`, ["blixard.exec", login.value?.token ?? "none"]);
  const opened = new Promise((resolve) => (socket.onopen = resolve));
  const size = () => ({ rows: screen.rows, columns: screen.cols });

  async function send(part?: MessageInitShape<typeof ExecVMRequestSchema>["part"]) {
    await opened;
    if (socket.readyState === WebSocket.OPEN)
      socket.send(toBinary(ExecVMRequestSchema, create(ExecVMRequestSchema, { part })));
  }
  const acknowledge = () => send();

  let isWaiting = true;
  function endWait() {
    if (isWaiting) screen.write(eraseLine);
    isWaiting = false;
  }

  socket.binaryType = "arraybuffer";
  socket.onclose = () => {
    endWait();
    report({ message: `The connection to the ${noun} was lost.` });
  };
  socket.onmessage = ({ data }) => {
    const { part } = fromBinary(ExecVMResponseSchema, new Uint8Array(data));
    endWait();
    if (part.case === "exit") {
      socket.onclose = null;
      report({ message: part.value.message || `The ${noun} has ended with exit code ${part.value.exitCode}.` });
    } else if (part.value instanceof Uint8Array) {
      screen.write(part.value, acknowledge);
    } else {
      screen.write(start.attach ? attachNote : "", acknowledge); // the program has started
    }
  };

  screen.write("Waiting for the guest…");
  send({ case: "start", value: { ...start, name, uid, terminal: size() } });
  const listeners = [
    onInput(screen, (value) => send({ case: "stdin", value })),
    screen.onResize(() => send({ case: "resize", value: size() })),
  ];
  return () => {
    listeners.forEach((listener) => listener.dispose());
    socket.onclose = socket.onmessage = null;
    socket.close();
  };
}
