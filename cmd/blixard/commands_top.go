package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Hosts report the usage of VMs as cumulative counters, so a rate is the difference between two
// samples.

func (c *VMTopCmd) Run(ctx *runContext, s *session) error {
	return runTop(s, ctx, c.Interval, c.Once, func(s *session) (*blixardv1.ListVMStatsResponse, error) {
		r, err := s.API.Guest.ListVMStats(s.ctx, &blixardv1.ListVMStatsRequest{Names: c.Names})
		if err != nil {
			return nil, err
		}
		return r, nil
	}, func(last, now *blixardv1.ListVMStatsResponse) table { return topTable(last, now, c.Sort) })
}

// runTop shows the usage between two samples, once or until the user interrupts it.
func runTop[T proto.Message](s *session, ctx *runContext, interval time.Duration, once bool, look func(*session) (T, error), show func(last, now T) table) error {
	if interval < 100*time.Millisecond || interval > time.Hour {
		return failure.Usagef("--interval %s is out of range: want 100ms to 1h", interval)
	}
	last, err := look(s)
	if err != nil {
		return err
	}
	if s.g.Output == "json" || s.g.Output == "yaml" || s.g.Output == "name" {
		var none T
		return s.printResult(s.g, last, func() table { return show(none, last) })
	}
	live := isTerminal(s.out) && !once
	for {
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return nil
		}
		if live { // the time limit applies to each sample
			s.began = time.Now()
			s.endAfter(s.timeLimit)
		}
		now, err := look(s)
		if err != nil && (!live || ctx.Err() != nil) {
			return err
		}
		if live {
			fmt.Fprint(s.out, "\x1b[H\x1b[2J")
		}
		if err != nil {
			fmt.Fprintf(s.out, "%s\n", oneLine(failure.AsFailure(err).What))
			continue
		}
		if err := show(last, now).printTo(s.out, s.g.Output == "wide"); err != nil || !live {
			return err
		}
		last = now
	}
}

func (c *NodeTopCmd) Run(ctx *runContext, s *session) error {
	var nodes []*blixardv1.Node
	return runTop(s, ctx, c.Interval, c.Once, func(s *session) (*blixardv1.ListVMStatsResponse, error) {
		r, err := fetchAllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
			return s.API.Node.ListNodes(s.ctx, &blixardv1.ListNodesRequest{PageToken: token, Stale: true})
		})
		if err != nil {
			return nil, err
		}
		nodes = slices.DeleteFunc(r.GetNodes(), func(n *blixardv1.Node) bool {
			return !n.GetStatus().GetHost() || len(c.Names) > 0 && !slices.Contains(c.Names, n.GetName())
		})
		for _, name := range c.Names {
			if !slices.ContainsFunc(nodes, func(n *blixardv1.Node) bool { return n.GetName() == name }) {
				return nil, &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("found no host named %q", name), Next: "'blixard node list' shows the nodes"}
			}
		}
		stats, err := s.API.Guest.ListVMStats(s.ctx, &blixardv1.ListVMStatsRequest{})
		if err != nil {
			return nil, err
		}
		stats.Vms = slices.DeleteFunc(stats.GetVms(), func(v *blixardv1.VMStats) bool {
			return !slices.ContainsFunc(nodes, func(n *blixardv1.Node) bool { return n.GetName() == v.GetNode() })
		})
		return stats, nil
	}, func(last, now *blixardv1.ListVMStatsResponse) table { return nodeTopTable(nodes, last, now) })
}

// nodeTopTable sums the usage of the VMs on each host.
func nodeTopTable(nodes []*blixardv1.Node, before, now *blixardv1.ListVMStatsResponse) table {
	old := map[string]*blixardv1.VMStats{}
	for _, v := range before.GetVms() {
		old[v.GetUid()+" "+v.GetNode()] = v
	}
	t := table{head: []string{"NAME", "VMS", "CPU", "OF", "MEMORY", "OF", "RECV/S", "SENT/S"}}
	for _, n := range nodes {
		vms, cpu, memory, received, sent := 0, 0.0, uint64(0), 0.0, 0.0
		for _, v := range now.GetVms() {
			if v.GetNode() != n.GetName() {
				continue
			}
			o := old[v.GetUid()+" "+v.GetNode()]
			vms++
			cpu += ratePerSecond(o, v, cpuNanoseconds) / 1e7
			memory += v.GetMemoryUsedBytes()
			received += ratePerSecond(o, v, (*blixardv1.VMStats).GetNetworkReceivedBytes)
			sent += ratePerSecond(o, v, (*blixardv1.VMStats).GetNetworkSentBytes)
		}
		row := []string{n.GetName(), fmt.Sprint(vms), fmt.Sprintf("%.1f%%", cpu), fmt.Sprintf("%d%%", 100*n.GetStatus().GetCapacity().GetVcpus()),
			bytesText(memory), sizeText(n.GetStatus().GetCapacity().GetMemoryBytes()), bytesText(uint64(received)), bytesText(uint64(sent))}
		if slices.Contains(now.GetUnreachableNodes(), n.GetName()) {
			row = []string{n.GetName(), "no answer", "", "", "", "", "", ""}
		}
		t.names, t.rows = append(t.names, n.GetName()), append(t.rows, row)
	}
	return t
}

// topTable lists the usage of each VM between two samples. before may be nil.
func topTable(before, now *blixardv1.ListVMStatsResponse, by string) table {
	old := map[string]*blixardv1.VMStats{}
	for _, v := range before.GetVms() {
		old[v.GetUid()+" "+v.GetNode()] = v
	}
	list := slices.Clone(now.GetVms())
	cpu := func(v *blixardv1.VMStats) float64 {
		return ratePerSecond(old[v.GetUid()+" "+v.GetNode()], v, cpuNanoseconds) / 1e7
	}
	slices.SortStableFunc(list, func(a, b *blixardv1.VMStats) int {
		switch by {
		case "cpu":
			return cmp.Compare(cpu(b), cpu(a))
		case "memory":
			return cmp.Compare(b.GetMemoryUsedBytes(), a.GetMemoryUsedBytes())
		}
		return 0 // already sorted by name
	})
	t := table{
		head: []string{"NAME", "NODE", "CPU", "MEMORY", "OF", "READ/S", "WRITE/S", "RECV/S", "SENT/S"},
		wide: []string{"VCPUS", "CPU TIME", "PROCESSES", "UID"},
	}
	for _, v := range list {
		o := old[v.GetUid()+" "+v.GetNode()]
		read, written := (*blixardv1.VMStats).GetStorageReadBytes, (*blixardv1.VMStats).GetStorageWrittenBytes
		if v.DiskReadBytes != nil { // the guest's I/O is more useful than the host's writeback
			read, written = (*blixardv1.VMStats).GetDiskReadBytes, (*blixardv1.VMStats).GetDiskWrittenBytes
		}
		per := func(of func(*blixardv1.VMStats) uint64) string {
			if o == nil {
				return ""
			}
			return bytesText(uint64(ratePerSecond(o, v, of)))
		}
		percent := ""
		if o != nil {
			percent = fmt.Sprintf("%.1f%%", cpu(v))
		}
		t.names = append(t.names, v.GetName())
		t.rows = append(t.rows, []string{
			v.GetName(), v.GetNode(), percent, bytesText(v.GetMemoryUsedBytes()), sizeText(v.GetMemoryBytes()),
			per(read), per(written), per((*blixardv1.VMStats).GetNetworkReceivedBytes), per((*blixardv1.VMStats).GetNetworkSentBytes),
			fmt.Sprint(v.GetVcpus()), v.GetCpuTime().AsDuration().Round(10 * time.Millisecond).String(), fmt.Sprint(v.GetProcessCount()), v.GetUid(),
		})
	}
	if n := now.GetUnreachableNodes(); len(n) > 0 {
		t.notes = append(t.notes, fmt.Sprintf("%s did not answer: what runs there is not shown", strings.Join(n, ", ")))
	}
	return t
}

// ratePerSecond returns the increase of a counter per second, or 0 if a restart between the samples
// has reset the counter.
func ratePerSecond(old, now *blixardv1.VMStats, of func(*blixardv1.VMStats) uint64) float64 {
	if old == nil || of(now) < of(old) || now.GetClock().AsDuration() <= old.GetClock().AsDuration() {
		return 0
	}
	return float64(of(now)-of(old)) / (float64(now.GetClock().AsDuration()-old.GetClock().AsDuration()) / 1e9)
}

func cpuNanoseconds(v *blixardv1.VMStats) uint64 { return uint64(v.GetCpuTime().AsDuration()) }
