package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// What VMs take, and what they take now: hosts count only upwards, so a rate is the
// difference of two looks.

func (c *VMTopCmd) Run(ctx *runContext, s *session) error {
	return top(s, ctx, c.Interval, c.Once, func(s *session) (*logv1.StatsResponse, error) {
		r, err := s.Guest.Stats(s.ctx, connect.NewRequest(&logv1.StatsRequest{Names: c.Names}))
		if err != nil {
			return nil, err
		}
		return r.Msg, nil
	}, func(last, now *logv1.StatsResponse) table { return topTable(last, now, c.Sort) })
}

// top shows what has been used between two looks, once or until the user stops it.
func top[T proto.Message](s *session, ctx *runContext, interval time.Duration, once bool, look func(*session) (T, error), show func(last, now T) table) error {
	if interval < 100*time.Millisecond || interval > time.Hour {
		return failure.Usagef("--interval %s is out of range: want 100ms to 1h", interval)
	}
	last, err := look(s)
	if err != nil {
		return err
	}
	if s.g.Output == "json" || s.g.Output == "yaml" || s.g.Output == "name" {
		var none T
		return s.show(s.g, last, func() table { return show(none, last) })
	}
	live := isTerminal(s.out) && !once
	for {
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return nil
		}
		if live { // for as long as one likes
			s.began = time.Now()
			s.endAfter(s.patience)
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
		if err := show(last, now).print(s.out, s.g.Output == "wide"); err != nil || !live {
			return err
		}
		last = now
	}
}

func (c *NodeTopCmd) Run(ctx *runContext, s *session) error {
	var nodes []*blixardv1.Node
	return top(s, ctx, c.Interval, c.Once, func(s *session) (*logv1.StatsResponse, error) {
		r, err := pages(func(token string) (*connect.Response[blixardv1.ListNodesResponse], error) {
			return s.API.Node.ListNodes(s.ctx, connect.NewRequest(&blixardv1.ListNodesRequest{PageToken: token, Stale: true}))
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
		stats, err := s.Guest.Stats(s.ctx, connect.NewRequest(&logv1.StatsRequest{}))
		if err != nil {
			return nil, err
		}
		stats.Msg.Vms = slices.DeleteFunc(stats.Msg.GetVms(), func(v *logv1.VMStats) bool {
			return !slices.ContainsFunc(nodes, func(n *blixardv1.Node) bool { return n.GetName() == v.GetNode() })
		})
		return stats.Msg, nil
	}, func(last, now *logv1.StatsResponse) table { return nodeTopTable(nodes, last, now) })
}

// nodeTopTable sums up what the VMs of each host use.
func nodeTopTable(nodes []*blixardv1.Node, before, now *logv1.StatsResponse) table {
	old := map[string]*logv1.VMStats{}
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
			cpu += rate(o, v, (*logv1.VMStats).GetCpuNs) / 1e7
			memory += v.GetMemoryBytes()
			received += rate(o, v, (*logv1.VMStats).GetNetworkReceivedBytes)
			sent += rate(o, v, (*logv1.VMStats).GetNetworkSentBytes)
		}
		row := []string{n.GetName(), fmt.Sprint(vms), fmt.Sprintf("%.1f%%", cpu), fmt.Sprintf("%d%%", 100*n.GetStatus().GetCapacity().GetVcpus()),
			bytesText(memory), sizeText(n.GetStatus().GetCapacity().GetMemoryBytes()), bytesText(uint64(received)), bytesText(uint64(sent))}
		if slices.Contains(now.GetSilent(), n.GetName()) {
			row = []string{n.GetName(), "no answer", "", "", "", "", "", ""}
		}
		t.names, t.rows = append(t.names, n.GetName()), append(t.rows, row)
	}
	return t
}

// topTable shows what was taken between two looks; before may be nil.
func topTable(before, now *logv1.StatsResponse, by string) table {
	old := map[string]*logv1.VMStats{}
	for _, v := range before.GetVms() {
		old[v.GetUid()+" "+v.GetNode()] = v
	}
	list := slices.Clone(now.GetVms())
	cpu := func(v *logv1.VMStats) float64 {
		return rate(old[v.GetUid()+" "+v.GetNode()], v, (*logv1.VMStats).GetCpuNs) / 1e7
	}
	slices.SortStableFunc(list, func(a, b *logv1.VMStats) int {
		switch by {
		case "cpu":
			return cmp.Compare(cpu(b), cpu(a))
		case "memory":
			return cmp.Compare(b.GetMemoryBytes(), a.GetMemoryBytes())
		}
		return 0 // they come by name
	})
	t := table{
		head: []string{"NAME", "NODE", "CPU", "MEMORY", "OF", "READ/S", "WRITE/S", "RECV/S", "SENT/S"},
		wide: []string{"VCPUS", "CPU TIME", "PROCESSES", "UID"},
	}
	for _, v := range list {
		o := old[v.GetUid()+" "+v.GetNode()]
		read, written := (*logv1.VMStats).GetStorageReadBytes, (*logv1.VMStats).GetStorageWrittenBytes
		if v.DiskReadBytes != nil { // what the guest does says more than what its host writes back
			read, written = (*logv1.VMStats).GetDiskReadBytes, (*logv1.VMStats).GetDiskWrittenBytes
		}
		per := func(of func(*logv1.VMStats) uint64) string {
			if o == nil {
				return ""
			}
			return bytesText(uint64(rate(o, v, of)))
		}
		percent := ""
		if o != nil {
			percent = fmt.Sprintf("%.1f%%", cpu(v))
		}
		t.names = append(t.names, v.GetName())
		t.rows = append(t.rows, []string{
			v.GetName(), v.GetNode(), percent, bytesText(v.GetMemoryBytes()), mib(v.GetMemoryMib()),
			per(read), per(written), per((*logv1.VMStats).GetNetworkReceivedBytes), per((*logv1.VMStats).GetNetworkSentBytes),
			fmt.Sprint(v.GetVcpus()), time.Duration(v.GetCpuNs()).Round(10 * time.Millisecond).String(), fmt.Sprint(v.GetProcesses()), v.GetUid(),
		})
	}
	if n := now.GetSilent(); len(n) > 0 {
		t.notes = append(t.notes, fmt.Sprintf("%s did not answer: what runs there is not shown", strings.Join(n, ", ")))
	}
	return t
}

// rate is how much more of something there is a second later; of an instance that was
// started meanwhile, which counts from 0 again, nothing.
func rate(old, now *logv1.VMStats, of func(*logv1.VMStats) uint64) float64 {
	if old == nil || of(now) < of(old) || now.GetTimeNs() <= old.GetTimeNs() {
		return 0
	}
	return float64(of(now)-of(old)) / (float64(now.GetTimeNs()-old.GetTimeNs()) / 1e9)
}

func (c *VMExecCmd) Run(g *Globals, t *terminal, s *session) error {
	var stdin []byte
	if c.Stdin {
		const most = 512 << 10
		var err error
		if stdin, err = io.ReadAll(io.LimitReader(t.in, most+1)); err != nil {
			return err
		}
		if len(stdin) > most {
			return &failure.Failure{Code: failure.ExitUsage, What: "the standard input is longer than 512 KiB", Next: fmt.Sprintf("blixard vm copy FILE %s:/tmp/in, and have the program read that", c.Name)}
		}
	}
	limit := min(s.patience, time.Hour)
	s.endAfter(limit + 10*time.Second) // the agent ends it at its time, and says so
	r, err := s.Guest.Exec(s.ctx, connect.NewRequest(&logv1.ExecRequest{
		Name: c.Name, Argv: c.Argv, Env: environment(c.Env), Stdin: stdin, TimeoutMs: uint32(max(limit.Milliseconds(), 1))}))
	if err != nil {
		return err
	}
	m := r.Msg
	structured := g.Output == "json" || g.Output == "yaml"
	if structured {
		err = s.show(g, m, nil)
	} else {
		_, out := t.out.Write(m.GetStdout())
		_, errs := t.err.Write(m.GetStderr())
		err = errors.Join(out, errs)
	}
	switch {
	case err != nil:
		return err
	case m.GetCut():
		return &failure.Failure{Code: failure.ExitError, What: "the output of " + c.Argv[0] + " is incomplete", Why: "vm exec transfers at most 256 KiB of each stream",
			Next: fmt.Sprintf("have the program write to a file in the VM, then run blixard vm copy %s:/FILE .", c.Name)}
	case structured:
		return nil
	}
	if m.GetTimedOut() {
		return &failure.Failure{Code: failure.ExitTimeout, What: fmt.Sprintf("%s was ended after %s", c.Argv[0], limit), Next: "increase --timeout"}
	}
	if m.GetExitCode() != 0 {
		return failure.ProgramExit(m.GetExitCode())
	}
	return nil
}

func environment(m map[string]string) (list []string) {
	for k, v := range m {
		list = append(list, k+"="+v)
	}
	slices.Sort(list)
	return list
}
