import { Component, createRef } from "preact";
import { isPod, memoryOf } from "../model/vm";
import { byName } from "../state/cluster";
import { vmURL } from "../state/route";
import { bytes } from "../text/format";
import { glideIn, tileID } from "./motion";
import { isSameTile, type Tile } from "./picture";

/** The VMs of a box. Tab reaches the first one, and the arrow keys reach the others. */
export function Tiles({ tiles, compact }: { tiles: Tile[]; compact: boolean }) {
  const sorted = tiles.toSorted(
    (a, b) => Number(a.predicted) - Number(b.predicted) || b.units - a.units || byName(a.vm, b.vm),
  );
  return (
    <div class={compact ? "tiles compact" : "tiles"} onKeyDown={moveFocus}>
      {sorted.map((tile, i) => (
        <TileLink key={tile.vm.uid} tile={tile} compact={compact} isTabStop={i === 0 || !compact} />
      ))}
    </div>
  );
}

function moveFocus(event: KeyboardEvent) {
  const { nextElementSibling: next, previousElementSibling: previous } = event.target as Element;
  const target = { ArrowRight: next, ArrowDown: next, ArrowLeft: previous, ArrowUp: previous }[event.key];
  if (!(target instanceof HTMLElement) || event.altKey) return;
  event.preventDefault();
  target.focus();
}

/** Returns the cells of a tile, whose number is close to its units, from 1 to 16. */
function gridArea(units: number) {
  const rows = Math.min(4, Math.max(1, Math.floor(Math.sqrt(units))));
  const columns = Math.min(4, Math.max(1, Math.round(units / rows)));
  return `span ${rows} / span ${columns}`;
}

interface Props {
  tile: Tile;
  compact: boolean;
  isTabStop: boolean;
}

class TileLink extends Component<Props> {
  #link = createRef<HTMLAnchorElement>();

  componentDidMount() {
    glideIn(this.props.tile.vm.uid, this.#link.current!);
  }

  shouldComponentUpdate({ tile, compact, isTabStop }: Props) {
    return !isSameTile(tile, this.props.tile) || compact !== this.props.compact || isTabStop !== this.props.isTabStop;
  }

  render({ tile: { vm, state, units, predicted }, compact, isTabStop }: Props) {
    const memory = bytes(memoryOf(vm));
    const content = isPod(vm) ? `Pod of ${vm.containers.length}` : memory;
    const detail = state.tone === "good" ? content : state.text;
    // The label begins with the visible text, so that a user can say it (WCAG 2.5.3).
    const label = [vm.name, ...new Set([detail, state.text, memory])].join(", ");
    return (
      <a
        ref={this.#link}
        id={tileID(vm.uid)}
        class={`tile ${state.tone}${predicted ? " predicted" : ""}`}
        style={{ gridArea: gridArea(units) }}
        href={vmURL(vm.name)}
        title={label}
        aria-label={label}
        tabIndex={isTabStop ? 0 : -1}
      >
        {!compact && (
          <>
            <b>{vm.name}</b>
            <small>{detail}</small>
          </>
        )}
      </a>
    );
  }
}
