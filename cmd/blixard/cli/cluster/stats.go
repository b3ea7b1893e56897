package cluster

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

type nodeStatsCmd struct {
	Names    []string      `arg:"" optional:"" name:"name" help:"Only these nodes." predictor:"node"`
	Interval time.Duration `default:"2s" placeholder:"2s" help:"Time between updates."`
	NoStream bool          `help:"Print once and exit."`
}

func (c *nodeStatsCmd) Run(s *session.Session) error {
	var nodes []*blixardv1.Node
	return session.ShowStats(s, c.Interval, c.NoStream, func() (*blixardv1.ListVMStatsResponse, error) {
		r, err := client.AllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
			return s.API.Node.ListNodes(s.Context(), &blixardv1.ListNodesRequest{PageToken: token, Stale: true})
		})
		if err != nil {
			return nil, err
		}
		nodes = slices.DeleteFunc(r.GetNodes(), func(n *blixardv1.Node) bool {
			return !n.GetStatus().GetHost() || len(c.Names) > 0 && !slices.Contains(c.Names, n.GetName())
		})
		for _, name := range c.Names {
			if !slices.ContainsFunc(nodes, func(n *blixardv1.Node) bool { return n.GetName() == name }) {
				return nil, &failure.Failure{
					Code: failure.ExitNotFound,
					What: fmt.Sprintf("found no host named %q", name),
					Next: "'blixard node list' shows the nodes",
				}
			}
		}
		stats, err := s.API.Guest.ListVMStats(s.Context(), &blixardv1.ListVMStatsRequest{})
		if err != nil {
			return nil, err
		}
		stats.Vms = slices.DeleteFunc(stats.GetVms(), func(v *blixardv1.VMStats) bool {
			return !slices.ContainsFunc(nodes, func(n *blixardv1.Node) bool { return n.GetName() == v.GetNode() })
		})
		return stats, nil
	}, func(last, now *blixardv1.ListVMStatsResponse) output.Table { return nodeStatsTable(nodes, last, now) })
}

// nodeStatsTable sums the usage of the VMs on each host.
func nodeStatsTable(nodes []*blixardv1.Node, before, now *blixardv1.ListVMStatsResponse) output.Table {
	old := map[string]*blixardv1.VMStats{}
	for _, v := range before.GetVms() {
		old[v.GetUid()+" "+v.GetNode()] = v
	}
	t := output.Table{Head: []string{"NAME", "VMS", "CPU", "OF", "MEMORY", "OF", "RECV/S", "SENT/S"}}
	for _, n := range nodes {
		vms := 0
		cpu := 0.0
		memory := uint64(0)
		received := 0.0
		sent := 0.0
		for _, v := range now.GetVms() {
			if v.GetNode() != n.GetName() {
				continue
			}
			o := old[v.GetUid()+" "+v.GetNode()]
			vms++
			cpu += vmview.RatePerSecond(o, v, vmview.CPUNanoseconds) / 1e7
			memory += v.GetMemoryUsedBytes()
			received += vmview.RatePerSecond(o, v, (*blixardv1.VMStats).GetNetworkReceivedBytes)
			sent += vmview.RatePerSecond(o, v, (*blixardv1.VMStats).GetNetworkSentBytes)
		}
		row := []string{n.GetName(), fmt.Sprint(vms), fmt.Sprintf("%.1f%%", cpu), fmt.Sprintf("%d%%", 100*n.GetStatus().GetCapacity().GetVcpus()),
			output.Bytes(memory), output.Size(n.GetStatus().GetCapacity().GetMemoryBytes()), output.Bytes(uint64(received)), output.Bytes(uint64(sent))}
		if slices.Contains(now.GetUnreachableNodes(), n.GetName()) {
			row = []string{n.GetName(), "no answer", "", "", "", "", "", ""}
		}
		t.AddRow(n.GetName(), row...)
	}
	return t
}
