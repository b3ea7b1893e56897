package vm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Hosts report the usage of VMs as cumulative counters, so a rate is the difference between two
// samples.

// StatsCmd is 'blixard stats'.
type StatsCmd struct {
	Names    []string      `arg:"" optional:"" name:"name" help:"Only these VMs." predictor:"vm"`
	Interval time.Duration `default:"2s" placeholder:"2s" help:"Time between updates."`
	Sort     string        `enum:"name,cpu,memory" default:"name" placeholder:"WHAT" help:"Sort by name, cpu or memory (default name)."`
	NoStream bool          `help:"Print once and exit."`
}

func (c *StatsCmd) Run(cli *cmdclient.Client) error {
	sample := func() (*blixardv1.ListVMStatsResponse, error) {
		return cli.API.Guest.ListVMStats(cli.Context(), &blixardv1.ListVMStatsRequest{Names: c.Names})
	}
	show := func(last, now *blixardv1.ListVMStatsResponse) output.Table { return statsTable(last, now, c.Sort) }
	return cmdclient.ShowStats(cli, c.Interval, c.NoStream, sample, show)
}

// statsTable lists the usage of each VM between two samples. before may be nil.
func statsTable(before, now *blixardv1.ListVMStatsResponse, sortKey string) output.Table {
	list := pairSamples(before, now) // sorted by name
	switch sortKey {
	case "cpu":
		slices.SortStableFunc(list, func(a, b usage) int { return cmp.Compare(b.cpuPercent(), a.cpuPercent()) })
	case "memory":
		slices.SortStableFunc(list, func(a, b usage) int {
			return cmp.Compare(b.now.GetMemoryUsedBytes(), a.now.GetMemoryUsedBytes())
		})
	}

	t := output.Table{
		Head: []string{"NAME", "NODE", "CPU", "MEMORY", "OF", "READ/S", "WRITE/S", "RECV/S", "SENT/S"},
		Wide: []string{"RESERVED", "VCPUS", "CPU TIME", "PROCESSES", "UID"},
	}
	for _, u := range list {
		t.AddRow(u.now.GetName(), u.cells()...)
		if excess := u.now.GetMemoryExcess(); excess != nil {
			t.Notes = append(t.Notes, vmspec.DescribeExcess(excess))
		}
	}
	if nodes := now.GetUnreachableNodes(); len(nodes) > 0 {
		t.Notes = append(t.Notes, fmt.Sprintf("%s did not answer: what runs there is not shown", strings.Join(nodes, ", ")))
	}
	return t
}

// usage is two samples of a VM on the same host. before is nil if there is only one.
type usage struct{ before, now *blixardv1.VMStats }

// pairSamples returns the usage of each VM in now, in the same order.
func pairSamples(before, now *blixardv1.ListVMStatsResponse) (list []usage) {
	type key struct{ uid, name, node string }
	earlier := map[key]*blixardv1.VMStats{}
	for _, sample := range before.GetVms() {
		earlier[key{sample.GetUid(), sample.GetName(), sample.GetNode()}] = sample
	}

	for _, sample := range now.GetVms() {
		list = append(list, usage{before: earlier[key{sample.GetUid(), sample.GetName(), sample.GetNode()}], now: sample})
	}
	return list
}

// cpuPercent returns the use of CPU time. One busy CPU is 100.
func (u usage) cpuPercent() float64 {
	const onePercent = float64(time.Second / 100)
	return vmview.RatePerSecond(u.before, u.now, vmview.CPUNanoseconds) / onePercent
}

// byteRate formats the increase of a counter per second, or returns "" if there is only one sample.
func (u usage) byteRate(counter func(*blixardv1.VMStats) uint64) string {
	if u.before == nil {
		return ""
	}
	return output.Bytes(uint64(vmview.RatePerSecond(u.before, u.now, counter)))
}

// cells returns a row of statsTable.
func (u usage) cells() []string {
	cpu := ""
	if u.before != nil {
		cpu = fmt.Sprintf("%.1f%%", u.cpuPercent())
	}

	read := (*blixardv1.VMStats).GetStorageReadBytes
	written := (*blixardv1.VMStats).GetStorageWrittenBytes
	if u.now.DiskReadBytes != nil { // the guest's I/O is more useful than the host's writeback
		read = (*blixardv1.VMStats).GetDiskReadBytes
		written = (*blixardv1.VMStats).GetDiskWrittenBytes
	}

	return []string{
		u.now.GetName(),
		u.now.GetNode(),
		cpu,
		output.Bytes(u.now.GetMemoryUsedBytes()),
		output.Size(u.now.GetMemoryBytes()),
		u.byteRate(read),
		u.byteRate(written),
		u.byteRate((*blixardv1.VMStats).GetNetworkReceivedBytes),
		u.byteRate((*blixardv1.VMStats).GetNetworkSentBytes),

		output.Size(u.now.GetMemoryReservedBytes()),
		fmt.Sprint(u.now.GetVcpus()),
		u.now.GetCpuTime().AsDuration().Round(10 * time.Millisecond).String(),
		fmt.Sprint(u.now.GetProcessCount()),
		u.now.GetUid(),
	}
}
