package trace

import (
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// Describe formats an item of the trace. Protobuf's String is avoided, because its output
// deliberately differs between processes.
func Describe(what any) string { return ExpandMarkers(describe(what)) }

// A printed record has the separators of its markers as escapes.
var (
	escapedMarkers    = regexp.MustCompile(`\\x1e[A-Z]([^"\\]|\\.)*\\x1f`)
	escapedSeparators = strings.NewReplacer(`\x1d`, "\x1d", `\x1e`, "\x1e", `\x1f`, "\x1f")
)

// ExpandMarkers is like [text.Sentence], and also expands the markers in the quoted strings of a printed record.
func ExpandMarkers(s string) string {
	return text.Sentence(escapedMarkers.ReplaceAllStringFunc(s, escapedSeparators.Replace))
}

// Delayed is an encoded message that a node receives long after it was sent, or more than once.
type Delayed struct {
	Encoded     []byte
	SentAt      int64
	IsDuplicate bool
}

func (d Delayed) String() string {
	kind := "late"
	if d.IsDuplicate {
		kind = "duplicate"
	}
	return fmt.Sprintf("%s [%s, sent at %s]", describe(d.Encoded), kind, FormatTime(d.SentAt))
}

// nodeID matches a node id in the result of Describe, or in a printed record. The group is the id.
var nodeID = regexp.MustCompile(`\b(?:` +
	`(?:Heartbeat of|Hello of|Directory of|passed on by|hears that|Grant(?: \(.*?\))? to) |` +
	`(?:\w*node_ids?|\w+_nodes|\w+_peers):` +
	`)(\d+)\b`)

// NameNodes returns a line with a name after each node id, as in "Heartbeat of 6(n4)". nameOf returns "" for an unknown id.
func NameNodes(line string, nameOf func(id uint64) string) string {
	return nodeID.ReplaceAllStringFunc(line, func(match string) string {
		id, err := strconv.ParseUint(nodeID.FindStringSubmatch(match)[1], 10, 64)
		if err != nil || nameOf(id) == "" {
			return match
		}
		return match + "(" + nameOf(id) + ")"
	})
}

func describe(what any) string {
	switch x := what.(type) {
	case string:
		return x
	case []byte:
		env := &logv1.Envelope{}
		if proto.Unmarshal(x, env) != nil {
			return "an envelope that does not decode"
		}
		return DescribeEnvelope(env)
	case core.PeerLost:
		return fmt.Sprintf("hears that %d hung up", x.Peer)
	case core.Receive:
		return DescribeEnvelope(x.Envelope)
	case core.Request:
		return describeRequest(x)
	case core.Observed:
		return describeObserved(x)
	case vmm.Action:
		if x.Instance.UID == "" {
			return fmt.Sprintf("issues %s (%d)", x.Verb, x.ID)
		}
		return fmt.Sprintf("issues %s %s (%d)", x.Verb, x.Instance, x.ID)
	case fmt.Stringer:
		return x.String()
	}
	return strings.TrimPrefix(reflect.TypeOf(what).String(), "core.")
}

// DescribeEnvelope formats a message between nodes.
func DescribeEnvelope(env *logv1.Envelope) string {
	switch body := env.GetBody().(type) {
	case *logv1.Envelope_Heartbeat:
		return fmt.Sprintf("Heartbeat of %d: epoch %d, nonce %x, revision %d, %d observations",
			body.Heartbeat.NodeId, body.Heartbeat.Epoch, body.Heartbeat.Nonce, body.Heartbeat.Revision, len(body.Heartbeat.Observations))
	case *logv1.Envelope_Grant:
		return describeGrant(body.Grant)
	case *logv1.Envelope_Forward:
		return fmt.Sprintf("%d commands passed on by %d", len(body.Forward.Commands), env.From)
	case *logv1.Envelope_Hello:
		return fmt.Sprintf("Hello of %d at %s, waiting %t", env.From, body.Hello.GetAddress(), body.Hello.GetWaiting())
	case *logv1.Envelope_ServerList:
		return fmt.Sprintf("Directory of %d: leader %d", env.From, body.ServerList.GetLeaderId())
	}
	return fmt.Sprintf("raft message of %d", env.From)
}

func describeGrant(g *logv1.Grant) string {
	kind := "Grant"
	if g.Nonce == 0 {
		kind = "Grant (push)"
	} else if !g.Granted {
		kind = "Grant (refusal: " + g.Refusal + ")"
	}

	line := fmt.Sprintf("%s to %d: epoch %d, nonce %x", kind, g.NodeId, g.Epoch, g.Nonce)
	if g.To != 0 {
		line += fmt.Sprintf(", assignments (%d, %d] x %d", g.From, g.To, len(g.Assignments))
	}
	return line
}

func describeRequest(r core.Request) string {
	switch {
	case r.Command != nil:
		return fmt.Sprintf("request %s: %T", r.Command.RequestId, r.Command.Op)
	case r.Stale:
		return "stale read"
	}
	return "read"
}

var diskConditions = map[vmm.DiskCondition]string{vmm.DiskFails: "fails", vmm.DiskLacksSpace: "lacks space", vmm.DiskHasSpace: "has space"}

func describeObserved(o core.Observed) string {
	var parts []string
	addIf := func(isSet bool, format string, args ...any) {
		if isSet {
			parts = append(parts, fmt.Sprintf(format, args...))
		}
	}

	addIf(o.Inventory, "inventory")
	addIf(o.Facts != nil, "the facts of its host")
	addIf(len(o.Pages) > 0, "%d lease pages", len(o.Pages))
	addIf(o.Network != nil, "the network of its host")
	addIf(o.Routed != 0, "the routes of revision %d", o.Routed)
	addIf(len(o.Reachable) > 0, "the machines %v have answered", o.Reachable)
	addIf(o.Disk != 0, "the tested disk %s", diskConditions[o.Disk])
	addIf(o.Roots != nil, "%d missing Nix roots", len(o.Roots.GetMissing()))
	addIf(o.Kept != 0, "the snapshots of revision %d", o.Kept)
	addIf(len(o.Missing) > 0, "the snapshots %v are missing", o.Missing)
	addIf(o.Volumes != nil, "%d volumes at revision %d", len(o.Volumes.GetVolumes()), o.Volumes.GetRevision())

	for _, r := range o.Reports {
		parts = append(parts, describeReport(r))
	}
	for _, d := range o.Done {
		parts = append(parts, strings.TrimSpace(fmt.Sprintf("done %d %s %s", d.Action, d.UID, d.Err)))
	}

	addIf(len(parts) == 0, "nothing new")
	return "observes " + strings.Join(parts, "; ")
}

func describeReport(r vmm.Report) string {
	line := fmt.Sprintf("%s %s", r.Instance, r.Liveness)
	if r.Ready {
		line += " ready"
	}
	if r.Liveness == vmm.Alive {
		line += fmt.Sprintf(" lease %d/%dms of %d", r.Lease, r.LeaseMs, r.Epoch)
	}
	if r.Exit != nil {
		line += fmt.Sprintf(" %s %d", r.Exit.Reason, r.Exit.Code)
	}
	return line
}
