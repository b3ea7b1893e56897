import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import "./styles";

/** The control sequences that xterm.js executes as often as their parameter says. */
const repeatingSequences = "bILMSTZ";
const maxRepetitions = 1000;

Terminal.strings.promptLabel = "Terminal input. Control and right bracket leaves it.";

/** Opens a terminal for untrusted output, which can't open links, set the title or reach the clipboard. */
export function openScreen(parent: HTMLElement, leave: () => void) {
  const { fontFamily, color: foreground, backgroundColor: background } = getComputedStyle(parent);
  const screen = new Terminal({
    fontFamily,
    fontSize: 13,
    lineHeight: 1.15,
    theme: { foreground, background },
    minimumContrastRatio: 4.5,
    scrollback: 5000,
    logLevel: "off",
  });
  screen.parser.registerOscHandler(8, () => true); // hyperlinks
  for (const final of repeatingSequences) {
    screen.parser.registerCsiHandler({ final }, ([times]) => Number(times) > maxRepetitions);
  }
  screen.attachCustomKeyEventHandler((event) => {
    const leaves = event.ctrlKey && (event.key === "]" || event.code === "BracketRight") && !event.altKey;
    if (leaves) leave();
    return !leaves;
  });

  const fit = new FitAddon();
  const observer = new ResizeObserver(() => parent.clientWidth && fit.fit());
  screen.loadAddon(fit);
  screen.loadAddon({ activate: () => observer.observe(parent), dispose: () => observer.disconnect() });
  screen.open(parent);
  fit.fit();
  return screen;
}
