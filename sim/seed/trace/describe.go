package trace

import (
	"fmt"
	"reflect"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// Describe formats an item of the trace. Protobuf's String is avoided, because its output
// deliberately differs between processes.
func Describe(what any) string {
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
		kind = "push"
	} else if !g.Granted {
		kind = "refusal (" + g.Refusal + ")"
	}
	return fmt.Sprintf("%s to %d: epoch %d, nonce %x, assignments (%d, %d] x %d",
		kind, g.NodeId, g.Epoch, g.Nonce, g.From, g.To, len(g.Assignments))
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

func describeObserved(o core.Observed) string {
	var parts []string
	if o.Inventory {
		parts = append(parts, "inventory")
	} else if o.Facts != nil {
		parts = append(parts, "the facts of its host")
	}

	for _, r := range o.Reports {
		parts = append(parts, describeReport(r))
	}
	if len(o.Reachable) > 0 {
		parts = append(parts, fmt.Sprintf("the machines %v have answered", o.Reachable))
	}
	for _, d := range o.Done {
		parts = append(parts, fmt.Sprintf("done %d %s %s", d.Action, d.UID, d.Err))
	}
	return "observes " + strings.Join(parts, "; ")
}

func describeReport(r vmm.Report) string {
	text := fmt.Sprintf("%s %s", r.Instance, r.Liveness)
	if r.Ready {
		text += " ready"
	}
	if r.Liveness == vmm.Alive {
		text += fmt.Sprintf(" lease %d/%dms of %d", r.Lease, r.LeaseMs, r.Epoch)
	}
	if r.Exit != nil {
		text += fmt.Sprintf(" %s %d", r.Exit.Reason, r.Exit.Code)
	}
	return text
}
