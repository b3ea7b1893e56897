package e2e

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestDaemonsKeepTheFiguresOfMachinesAndVMs(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 2, oneServer)
	c.Must("vm", "create", "busy", "--process", "--", "/bin/sh", "-c", "while sleep 0.01; do :; done")
	api := c.Node(1).Client().API

	for _, req := range []*blixardv1.ReadStatsHistoryRequest{{Node: "n1"}, {Node: "n2"}, {Vm: "busy"}} {
		c.Eventually(time.Minute, fmt.Sprint("a sample of ", req), func() error {
			history, err := api.Node.ReadStatsHistory(t.Context(), req)
			isUsed := func(s *blixardv1.StatsSample) bool { return s.CpuMillis > 0 && s.MemoryUsedBytes > 0 }
			if !slices.ContainsFunc(history.GetSamples(), isUsed) {
				return fmt.Errorf("%v, %v", history, err)
			}
			return nil
		})
	}
	if all := orPanic(api.Guest.ListVMStats(t.Context(), &blixardv1.ListVMStatsRequest{})); len(all.Vms) != 1 || all.Vms[0].GetCpuMillis() == 0 {
		t.Errorf("the present use: %v", all)
	}

	c.Node(2).Signal(syscall.SIGSTOP)
	defer c.Node(2).Signal(syscall.SIGCONT)
	c.AwaitOutput("Unreachable", "--server", c.Node(1).Address, "node", "list")
	_, err := api.Node.ReadStatsHistory(t.Context(), &blixardv1.ReadStatsHistoryRequest{Vm: "busy"})
	if connect.CodeOf(err) != connect.CodeUnavailable || !strings.Contains(err.Error(), "does not respond to the cluster") {
		t.Errorf("the history on a silent host: %v", err)
	}
}
