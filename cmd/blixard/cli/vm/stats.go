package vm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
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

func (c *StatsCmd) Run(s *session.Session) error {
	return session.ShowStats(s, c.Interval, c.NoStream, func() (*blixardv1.ListVMStatsResponse, error) {
		return s.API.Guest.ListVMStats(s.Context(), &blixardv1.ListVMStatsRequest{Names: c.Names})
	}, func(last, now *blixardv1.ListVMStatsResponse) output.Table { return statsTable(last, now, c.Sort) })
}

// statsTable lists the usage of each VM between two samples. before may be nil.
func statsTable(before, now *blixardv1.ListVMStatsResponse, sortKey string) output.Table {
	old := map[string]*blixardv1.VMStats{}
	for _, v := range before.GetVms() {
		old[v.GetUid()+" "+v.GetNode()] = v
	}
	list := slices.Clone(now.GetVms())
	cpu := func(v *blixardv1.VMStats) float64 {
		return vmview.RatePerSecond(old[v.GetUid()+" "+v.GetNode()], v, vmview.CPUNanoseconds) / 1e7
	}
	slices.SortStableFunc(list, func(a, b *blixardv1.VMStats) int {
		switch sortKey {
		case "cpu":
			return cmp.Compare(cpu(b), cpu(a))
		case "memory":
			return cmp.Compare(b.GetMemoryUsedBytes(), a.GetMemoryUsedBytes())
		}
		return 0 // already sorted by name
	})
	t := output.Table{
		Head: []string{"NAME", "NODE", "CPU", "MEMORY", "OF", "READ/S", "WRITE/S", "RECV/S", "SENT/S"},
		Wide: []string{"VCPUS", "CPU TIME", "PROCESSES", "UID"},
	}
	for _, v := range list {
		o := old[v.GetUid()+" "+v.GetNode()]
		read := (*blixardv1.VMStats).GetStorageReadBytes
		written := (*blixardv1.VMStats).GetStorageWrittenBytes
		if v.DiskReadBytes != nil { // the guest's I/O is more useful than the host's writeback
			read = (*blixardv1.VMStats).GetDiskReadBytes
			written = (*blixardv1.VMStats).GetDiskWrittenBytes
		}
		rate := func(counter func(*blixardv1.VMStats) uint64) string {
			if o == nil {
				return ""
			}
			return output.Bytes(uint64(vmview.RatePerSecond(o, v, counter)))
		}
		percent := ""
		if o != nil {
			percent = fmt.Sprintf("%.1f%%", cpu(v))
		}
		t.AddRow(v.GetName(),
			v.GetName(), v.GetNode(), percent, output.Bytes(v.GetMemoryUsedBytes()), output.Size(v.GetMemoryBytes()),
			rate(read), rate(written), rate((*blixardv1.VMStats).GetNetworkReceivedBytes), rate((*blixardv1.VMStats).GetNetworkSentBytes),
			fmt.Sprint(v.GetVcpus()), v.GetCpuTime().AsDuration().Round(10*time.Millisecond).String(), fmt.Sprint(v.GetProcessCount()), v.GetUid(),
		)
	}
	if n := now.GetUnreachableNodes(); len(n) > 0 {
		t.Notes = append(t.Notes, fmt.Sprintf("%s did not answer: what runs there is not shown", strings.Join(n, ", ")))
	}
	return t
}
