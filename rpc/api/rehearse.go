package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/resource"
)

const (
	// lossPageTime is the time after which a page of losses ends.
	lossPageTime = time.Second
	// maxLossLabels limits RehearseLossRequest.labels, which are compared with each node.
	maxLossLabels = 64
)

// rehearsing has a token while this process rehearses a loss. Each viewer may ask for one, and they must not use all cores.
var rehearsing = make(chan struct{}, 1)

func (s nodeService) RehearseLoss(ctx context.Context, req *blixardv1.RehearseLossRequest) (*blixardv1.RehearseLossResponse, error) {
	if selects := len(req.Names)+len(req.Labels) > 0; selects == req.Each || selects && req.EachLabel != "" {
		return nil, apierr.Invalid("each", "the request must either select nodes or set each", "set names or labels, or else each")
	}
	select {
	case rehearsing <- struct{}{}:
		defer func() { <-rehearsing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	view, err := s.store.State(ctx, false)
	if err != nil {
		return nil, err
	}
	if req.Each {
		return rehearseEach(view, req.EachLabel, req.PageToken)
	}
	nodes, err := selectNodes(view, req.Names, req.Labels)
	if err != nil {
		return nil, err
	}
	b := rehearse.NewBaseline(view, nodes...)
	name := strings.Join(slices.Concat(req.Names, req.Labels), ", ")
	return &blixardv1.RehearseLossResponse{Revision: view.Revision(), Losses: []*blixardv1.Loss{resource.Loss(name, b.Lose(nodes...), b.Absent)}}, nil
}

// selectNodes returns the nodes with one of the names or labels, by name.
func selectNodes(view *cluster.State, names, labels []string) ([]*logv1.Node, error) {
	if len(labels) > maxLossLabels {
		return nil, apierr.Invalid("labels", fmt.Sprintf("the request has %d labels", len(labels)), fmt.Sprintf("use at most %d", maxLossLabels))
	}
	byName := map[string]*logv1.Node{}
	for _, name := range names {
		if err := apierr.From(vmspec.ValidateName(name)); err != nil {
			return nil, err
		}
		byName[name] = view.NodeByName(name)
		if byName[name] == nil {
			return nil, backend.NotFound(text.NodeNotFound, name)
		}
	}
	for _, label := range labels {
		key, value, _ := strings.Cut(label, "=")
		nodes := groupNodes(view, key)[key+"="+value]
		if len(nodes) == 0 {
			return nil, errNoLabel(label)
		}
		for _, n := range nodes {
			byName[n.Name] = n
		}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b *logv1.Node) int { return cmp.Compare(a.Name, b.Name) }), nil
}

func errNoLabel(label string) error {
	return apierr.NotFound(fmt.Sprintf("no node has the label %.200q", label), "'blixard node list -o wide' shows the labels")
}

// groupNodes returns the nodes that have a label, by KEY=VALUE.
func groupNodes(view *cluster.State, key string) map[string][]*logv1.Node {
	groups := map[string][]*logv1.Node{}
	for n := range view.Nodes {
		if value, ok := placement.HostLabels(n)[key]; ok {
			groups[key+"="+value] = append(groups[key+"="+value], n)
		}
	}
	return groups
}

// rehearseEach returns a page with the loss of each node, or of each value of a label. Nodes that do not
// respond are left out, unless a VM waits for them.
func rehearseEach(view *cluster.State, key, token string) (*blixardv1.RehearseLossResponse, error) {
	after, _, err := parsePageToken(token)
	if err != nil {
		return nil, err
	}
	groups := groupNodes(view, key)
	if key == "" {
		for n := range view.Nodes {
			groups[n.Name] = []*logv1.Node{n}
		}
	} else if len(groups) == 0 {
		return nil, errNoLabel(key)
	}
	start := time.Now()
	bytes := 0
	b := rehearse.NewBaseline(view)
	out := &blixardv1.RehearseLossResponse{Revision: view.Revision()}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		if name <= after {
			continue
		}
		if len(out.Losses) > 0 && (time.Since(start) > lossPageTime || bytes > maxMessageBytes) {
			out.NextPageToken = pageToken(after, out.Revision)
			break
		}
		l := b.Lose(groups[name]...)
		if !slices.ContainsFunc(groups[name], record.Responds) && !slices.ContainsFunc(l.VMs, rehearse.VM.IsDown) {
			continue
		}
		loss := resource.Loss(name, l, b.Absent)
		after = name
		bytes = bytes + proto.Size(loss)
		out.Losses = append(out.Losses, loss)
	}
	return out, nil
}

// absentVoters returns the names of the voters that do not respond to the leader.
func absentVoters(st core.Status, nodes []*logv1.Node) (names []string) {
	for _, n := range nodes {
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER && n.Id != st.Leader && !record.Responds(n) {
			names = append(names, n.Name)
		}
	}
	return names
}

// describeAbsence returns how many more voters may fail, when some are absent.
func describeAbsence(absent []string, voters int) string {
	who := absent[0] + " does not respond"
	if len(absent) > 1 {
		who = strings.Join(absent, " and ") + " do not respond"
	}
	if spare := (voters-1)/2 - len(absent); spare > 0 {
		return fmt.Sprintf("%s, so only %d more may fail.", who, spare)
	}
	return who + ", so the next loss of a server stops the cluster."
}

// describeSurvey returns the result of 'rehearse --lose any' in one line.
func describeSurvey(r *backend.SurveyResult) string {
	const details = "'blixard rehearse --lose any' shows"
	if r == nil {
		return "The loss of each node is being rehearsed; " + details + " the result."
	}
	var effects []string
	add := func(nodes []string, effect string) {
		if nodes = slices.Compact(slices.Sorted(slices.Values(nodes))); len(nodes) > 3 {
			effects = append(effects, fmt.Sprintf("the loss of one of %d nodes would %s", len(nodes), effect))
		} else if len(nodes) > 0 {
			effects = append(effects, fmt.Sprintf("the loss of %s would %s", strings.Join(nodes, " or "), effect))
		}
	}
	down := "1 VM"
	if r.MostDown > 1 {
		down = fmt.Sprintf("up to %d VMs", r.MostDown)
	}
	if len(r.Awaited) > 0 {
		effects = append(effects, "VMs already wait for "+strings.Join(r.Awaited[:min(len(r.Awaited), 3)], ", "))
	}
	add(r.NoQuorum, "end the quorum")
	add(slices.Concat(r.NoHost, r.Waits), "leave "+down+" down")
	add(r.NoAddress, "leave a floating address without a host")
	line := "Rehearsal"
	if r.Age >= time.Second {
		line = fmt.Sprintf("Rehearsal, %s ago", r.Age.Round(time.Second))
	}
	switch {
	case len(effects) > 0:
		return line + ": " + strings.Join(effects, "; ") + ". " + details + " why."
	case r.HasPolicyWaits:
		return line + ": after the loss of any one node, all VMs run again except those with on_host_loss wait."
	}
	return line + ": after the loss of any one node, all VMs run again."
}
