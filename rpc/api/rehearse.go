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
	if !isOneKindOfRehearsal(req) {
		return nil, apierr.Invalid("each", "the request must either select nodes or set each", "set names or labels, or else each")
	}

	// Wait until no other rehearsal runs.
	select {
	case rehearsing <- struct{}{}:
		defer func() { <-rehearsing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	view, err := s.store.State(ctx, backend.Linearizable)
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
	baseline := rehearse.NewBaseline(view, nodes...)
	name := strings.Join(slices.Concat(req.Names, req.Labels), ", ")
	loss := resource.Loss(name, baseline.Lose(nodes...), baseline.Absent)
	return &blixardv1.RehearseLossResponse{Revision: view.Revision(), Losses: []*blixardv1.Loss{loss}}, nil
}

// isOneKindOfRehearsal reports whether a request either selects nodes or sets each, without fields of the other kind.
func isOneKindOfRehearsal(req *blixardv1.RehearseLossRequest) bool {
	selectsNodes := len(req.Names) > 0 || len(req.Labels) > 0
	if req.Each {
		return !selectsNodes
	}
	return selectsNodes && req.EachLabel == ""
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
	baseline := rehearse.NewBaseline(view)
	out := &blixardv1.RehearseLossResponse{Revision: view.Revision()}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		if name <= after {
			continue
		}
		isFull := time.Since(start) > lossPageTime || bytes > maxMessageBytes
		if isFull && len(out.Losses) > 0 {
			out.NextPageToken = pageToken(after, out.Revision)
			break
		}

		forecast := baseline.Lose(groups[name]...)
		anyResponds := slices.ContainsFunc(groups[name], record.Responds)
		if !anyResponds && !slices.ContainsFunc(forecast.VMs, rehearse.VM.IsDown) {
			continue
		}

		loss := resource.Loss(name, forecast, baseline.Absent)
		out.Losses = append(out.Losses, loss)
		bytes += proto.Size(loss)
		after = name
	}
	return out, nil
}

// maxNamedNodes is how many nodes the line about a survey names for one effect.
const maxNamedNodes = 3

// describeSurvey returns the result of 'cluster rehearse --lose any' in one line.
func describeSurvey(result *backend.SurveyResult) string {
	const details = "'blixard cluster rehearse --lose any' shows"
	if result == nil {
		return "The loss of each node is being rehearsed; " + details + " the result."
	}

	title := "Rehearsal"
	if result.Age >= time.Second {
		title = fmt.Sprintf("Rehearsal, %s ago", result.Age.Round(time.Second))
	}

	effects := describeEffects(result)
	switch {
	case len(effects) > 0:
		return title + ": " + strings.Join(effects, "; ") + ". " + details + " why."
	case result.HasPolicyWaits:
		return title + ": after the loss of any one node, all VMs run again except those with on_host_loss wait."
	}
	return title + ": after the loss of any one node, all VMs run again."
}

// describeEffects returns a clause for each kind of harm that a survey has found.
func describeEffects(result *backend.SurveyResult) []string {
	var effects []string
	if awaited := result.Awaited; len(awaited) > 0 {
		named := awaited[:min(len(awaited), maxNamedNodes)]
		effects = append(effects, "VMs already wait for "+strings.Join(named, ", "))
	}

	down := "1 VM"
	if result.MostDown > 1 {
		down = fmt.Sprintf("up to %d VMs", result.MostDown)
	}
	effects = appendEffect(effects, result.NoQuorum, "end the quorum")
	effects = appendEffect(effects, slices.Concat(result.NoHost, result.Waits), "leave "+down+" down")
	return appendEffect(effects, result.NoAddress, "leave a floating address without a host that admits its ports")
}

// appendEffect appends a clause about what the loss of any of the nodes would do, unless there are none.
func appendEffect(effects, nodes []string, effect string) []string {
	nodes = slices.Sorted(slices.Values(nodes))
	nodes = slices.Compact(nodes)
	switch {
	case len(nodes) == 0:
		return effects
	case len(nodes) > maxNamedNodes:
		return append(effects, fmt.Sprintf("the loss of one of %d nodes would %s", len(nodes), effect))
	}
	return append(effects, fmt.Sprintf("the loss of %s would %s", strings.Join(nodes, " or "), effect))
}
