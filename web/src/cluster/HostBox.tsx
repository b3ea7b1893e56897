import { NodePhase, type Node } from "@api/node";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { Component } from "preact";
import { isAbsent, nodeRole, nodeState } from "../model/node";
import { now } from "../state/clock";
import { outage, settings } from "../state/status";
import { bytes, count, seconds, time } from "../text/format";
import { Badge } from "../ui/Badge";
import { Meter } from "../ui/Meter";
import { inTurn } from "./pace";
import { isSameBox, type Box } from "./picture";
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
          <h2>{name}</h2>
          {node && <span class="muted">{nodeRole(node, leader)}</span>}
          {assumedLost ? (
            <Badge tone="idle" text="Assumed lost" />
          ) : (
            node && !outage.value && <Badge {...nodeState(node)} />
          )}
        </div>
        {node && (isAbsent(node) ? <Lease node={node} /> : node.status?.host && <Memory box={box} />)}
        {tiles.length ? <Tiles tiles={tiles} compact={compact} /> : <p class="no-tiles">No VMs</p>}
      </div>
    );
  }
}

function Memory({ box: { node, tiles, reserved } }: { box: Box }) {
  const capacity = Number(node?.status?.capacity?.memoryBytes ?? 0);
  return (
    <div class="gauge">
      <span>{count(tiles.length, "VM")}</span>
      <span title="The memory of the VMs that are not stopped, with their kernels and agents">
        {bytes(reserved)} of {bytes(capacity)} reserved
      </span>
      <Meter value={reserved} max={capacity} />
    </div>
  );
}

/** The least lease of the VMs on a host that can't freeze, in seconds. */
const cautiousLease = 15;

/** Returns how long after the last contact with a host its VMs may start elsewhere, in seconds. */
function windowOf(freezes: boolean) {
  const { replaceTime, lease, clockDriftPercent = 0 } = settings.value ?? {};
  const extraLease = freezes ? 0 : Math.max(0, cautiousLease - seconds(lease));
  return seconds(replaceTime) + (extraLease * (100 + clockDriftPercent)) / (100 - clockDriftPercent);
}

/** The time until the VMs of an absent host may start elsewhere. It is an estimate, by the clock of the browser. */
function Lease({ node: { status } }: { node: Node }) {
  const since = status?.unreachableSince;
  const total = windowOf(!!status?.freezes);
  const left = since ? Math.min(total, total - (now.value - timestampMs(since)) / 1000) : 0;

  // A host is not fenced as long as nothing waits for that.
  if (left <= 0 || !status?.host || status.phase === NodePhase.LOST || outage.value) {
    return (
      <div class="gauge">
        No response {since && `since ${time(since)}`}
        <Meter value={0} max={1} />
      </div>
    );
  }
  return (
    <div class="gauge lease warn">
      <span>No response</span>
      <strong role="timer">{`Lease ends in ${Math.ceil(left)} s`}</strong>
      <Meter value={left} max={total} />
    </div>
  );
}
