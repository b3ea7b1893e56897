import type { Node } from "@api/node";
import { Component } from "preact";
import { restartTime, silentSince, startsByItself, strandedOn } from "../incident/outlook";
import { isAbsent, lacksLease, nodeRole, nodeState } from "../model/node";
import { Reserved } from "../node/Reserved";
import { now } from "../state/clock";
import { outage } from "../state/status";
import { count, duration, time } from "../text/format";
import { Badge } from "../ui/Badge";
import { hostLink } from "../ui/links";
import { Meter } from "../ui/Meter";
import { inTurn } from "./pace";
import { isSameBox, type Box, type Tile } from "./picture";
import { Tiles } from "./Tiles";

interface Props {
  box: Box;
  compact: boolean;
  leader?: string;
}

/** A node with its VMs. Each box renders in its turn, so a change of all boxes does not block the page. */
export class HostBox extends Component<Props, { isShown: boolean }> {
  private show = () => this.setState({ isShown: true });

  componentDidMount() {
    inTurn(this.show, this.props.box.tiles.length);
  }

  shouldComponentUpdate(next: Props, nextState: object) {
    const { box, compact, leader } = this.props;
    if (!isSameBox(box, next.box) || compact !== next.compact || leader !== next.leader) {
      inTurn(this.show, Math.max(box.tiles.length, next.box.tiles.length));
    }
    return nextState !== this.state;
  }

  render({ box, compact, leader }: Props) {
    if (!this.state.isShown) return null;
    const { node, tiles, assumedLost } = box;
    const name = box.name || "Without a host";
    return (
      <div class={assumedLost || (node && isAbsent(node)) ? "host absent" : "host"} role="group" aria-label={name}>
        <div class="host-title">
          <h2>{hostLink(box.name) || name}</h2>
          {node && <span class="muted">{nodeRole(node, leader)}</span>}
          {assumedLost ? (
            <Badge tone="idle" text="Assumed lost" />
          ) : (
            node && !outage.value && <Badge {...nodeState(node)} />
          )}
        </div>
        {node && <Load node={node} tiles={tiles} />}
        {tiles.length ? <Tiles tiles={tiles} compact={compact} /> : <p class="no-tiles">No VMs</p>}
      </div>
    );
  }
}

function Load({ node, tiles }: { node: Node; tiles: Tile[] }) {
  if (isAbsent(node)) return <Countdown node={node} tiles={tiles} />;
  if (!node.status?.host) return null;

  const suffix = tiles.some((tile) => tile.predicted) ? " reserved now" : " reserved";
  return <Reserved node={node.name} resource="memoryBytes" label={count(tiles.length, "VM")} suffix={suffix} />;
}

/** The time until the first VMs of an absent host start elsewhere. It is an estimate, by the clock of the browser. */
function Countdown({ node, tiles }: { node: Node; tiles: Tile[] }) {
  const vms = tiles.map((tile) => tile.vm);
  const times = strandedOn(node, vms)
    .filter(startsByItself)
    .map((vm) => restartTime(node, vm));
  const problem = lacksLease(node) ? "No lease" : "No response";
  const first = Math.min(...times);

  if (!times.length || first <= now.value || outage.value) {
    const since = node.status?.unreachableSince;
    return (
      <div class="gauge">
        {problem} {since && `since ${time(since)}`}
        <Meter value={0} max={1} />
      </div>
    );
  }

  return (
    <div class="gauge lease warn">
      <span>{problem}</span>
      <strong role="timer">{`Failover in ${duration((first - now.value) / 1000)}`}</strong>
      <Meter value={first - now.value} max={first - silentSince(node)} />
    </div>
  );
}
