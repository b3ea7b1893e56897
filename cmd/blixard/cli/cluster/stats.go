package cluster

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

type nodeStatsCmd struct {
	Names    []string      `arg:"" optional:"" name:"name" help:"Only these nodes." predictor:"node"`
	Interval time.Duration `default:"2s" placeholder:"2s" help:"Time between updates."`
	NoStream bool          `help:"Print once and exit."`
}

func (c *nodeStatsCmd) Run(cli *cmdclient.Client) error {
	var hosts []*blixardv1.Node // of the last poll
	poll := func() (*blixardv1.ListVMStatsResponse, error) {
		current, err := c.listHosts(cli)
		if err != nil {
			return nil, err
		}
		hosts = current
		return listStatsOn(cli, hosts)
	}

	table := func(before, now *blixardv1.ListVMStatsResponse) output.Table {
		return nodeStatsTable(hosts, before, now)
	}
	return cmdclient.ShowStats(cli, c.Interval, c.NoStream, poll, table)
}

// listHosts returns the named hosts, or all hosts without names.
func (c *nodeStatsCmd) listHosts(cli *cmdclient.Client) ([]*blixardv1.Node, error) {
	all, err := client.AllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
		return cli.API.Node.ListNodes(cli.Context(), &blixardv1.ListNodesRequest{PageToken: token, Stale: true})
	})
	if err != nil {
		return nil, err
	}

	var hosts []*blixardv1.Node
	for _, node := range all.GetNodes() {
		isSelected := len(c.Names) == 0 || slices.Contains(c.Names, node.GetName())
		if isSelected && node.GetStatus().GetHost() {
			hosts = append(hosts, node)
		}
	}

	found := cmdclient.Names(hosts)
	for _, name := range c.Names {
		if !slices.Contains(found, name) {
			return nil, &failure.Failure{
				Code: failure.ExitNotFound,
				What: fmt.Sprintf("found no host named %q", name),
				Next: "'blixard node list' shows the nodes",
			}
		}
	}
	return hosts, nil
}

// listStatsOn returns the usage of the VMs on some hosts.
func listStatsOn(cli *cmdclient.Client, hosts []*blixardv1.Node) (*blixardv1.ListVMStatsResponse, error) {
	stats, err := cli.API.Guest.ListVMStats(cli.Context(), &blixardv1.ListVMStatsRequest{})
	if err != nil {
		return nil, err
	}

	names := cmdclient.Names(hosts)
	isOnOtherHost := func(vm *blixardv1.VMStats) bool { return !slices.Contains(names, vm.GetNode()) }
	stats.Vms = slices.DeleteFunc(stats.GetVms(), isOnOtherHost)
	return stats, nil
}

// hostUsage is the sum of what the VMs on one host use.
type hostUsage struct {
	vms               int
	cpuPercent        float64 // of one CPU
	memoryBytes       uint64
	receivedPerSecond float64 // bytes
	sentPerSecond     float64 // bytes
}

// usageByHost sums the usage of the VMs on each host, with the rates between two polls.
func usageByHost(before, now *blixardv1.ListVMStatsResponse) map[string]hostUsage {
	// The counters of a VM are compared only with those from the same host.
	type instance struct{ uid, node string }
	earlier := map[instance]*blixardv1.VMStats{}
	for _, vm := range before.GetVms() {
		earlier[instance{vm.GetUid(), vm.GetNode()}] = vm
	}

	const nanosecondsPerPercent = 1e9 / 100
	usages := map[string]hostUsage{}
	for _, vm := range now.GetVms() {
		old := earlier[instance{vm.GetUid(), vm.GetNode()}]
		usage := usages[vm.GetNode()]
		usage.vms++
		usage.cpuPercent += vmview.RatePerSecond(old, vm, vmview.CPUNanoseconds) / nanosecondsPerPercent
		usage.memoryBytes += vm.GetMemoryUsedBytes()
		usage.receivedPerSecond += vmview.RatePerSecond(old, vm, (*blixardv1.VMStats).GetNetworkReceivedBytes)
		usage.sentPerSecond += vmview.RatePerSecond(old, vm, (*blixardv1.VMStats).GetNetworkSentBytes)
		usages[vm.GetNode()] = usage
	}
	return usages
}

// nodeStatsTable shows the usage and the capacity of each host.
func nodeStatsTable(hosts []*blixardv1.Node, before, now *blixardv1.ListVMStatsResponse) output.Table {
	usages := usageByHost(before, now)
	table := output.Table{Head: []string{"NAME", "VMS", "CPU", "OF", "MEMORY", "OF", "RECV/S", "SENT/S"}}
	for _, host := range hosts {
		name := host.GetName()
		if slices.Contains(now.GetUnreachableNodes(), name) {
			table.AddRow(name, name, "no answer", "", "", "", "", "", "")
			continue
		}

		usage := usages[name]
		capacity := host.GetStatus().GetCapacity()
		table.AddRow(name,
			name,
			fmt.Sprint(usage.vms),
			fmt.Sprintf("%.1f%%", usage.cpuPercent),
			fmt.Sprintf("%d%%", 100*capacity.GetVcpus()),
			output.Bytes(usage.memoryBytes),
			output.Size(capacity.GetMemoryBytes()),
			output.Bytes(uint64(usage.receivedPerSecond)),
			output.Bytes(uint64(usage.sentPerSecond)),
		)
	}
	return table
}
