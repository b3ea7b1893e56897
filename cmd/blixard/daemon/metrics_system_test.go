package daemon

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/alert"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestEachViewShowsAMissingSystem(t *testing.T) {
	nodes := []*rpctest.Node{{}, {}, {}}
	w := rpctest.StartCluster(t, rpctest.NoTLS, nodes...)
	w.BootHost(nodes[0].ID)
	w.BootHost(nodes[1].ID)
	api := rpctest.Dial(t, nil, nodes[0]).API

	spec := &blixardv1.VMSpec{
		Source:     &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}},
		OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
		Interfaces: []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}},
	}
	vm := w.Apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: spec}}}).GetVm()
	report := func(node *rpctest.Node, op *logv1.HostReportOp) {
		host := w.State.Node(node.ID).Host
		op.NodeId = node.ID
		op.BootId = host.BootId
		op.Epoch = host.Epoch
		w.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: op}})
	}
	reportStandby := func(missing ...*logv1.MissingRoot) {
		revision := w.State.Node(nodes[1].ID).Host.RootRevision
		report(nodes[1], &logv1.HostReportOp{Roots: &logv1.RootReport{Revision: revision, Missing: missing}})
	}
	built := w.ObserveRunning(w.State.VM(vm.Name))
	built.BuiltGeneration = 1
	built.Runner = &logv1.Runner{StorePath: rpctest.StorePath}
	report(nodes[0], &logv1.HostReportOp{Observations: []*logv1.Observation{built}})

	// wantViews requires the same reason everywhere, and some words in the end of a deploy's wait.
	wantViews := func(reason, waitEnd string) {
		t.Helper()
		views := map[string]string{"metric": "", "alert": ""}

		shown, err := api.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "web"})
		if err != nil {
			t.Fatal(err)
		}
		views["vm get"] = shown.Status.HostLossRisk

		rehearsed, err := api.Node.RehearseLoss(t.Context(), &blixardv1.RehearseLossRequest{Names: []string{"n1"}})
		if err != nil {
			t.Fatal(err)
		}
		views["rehearse"] = rehearsed.Losses[0].Vms[0].Reason

		forecast := new(backend.Survey).Forecast(t.Context(), w.State.ReadOnlyCopy())
		collectHostLossRisks(w.State, forecast, func(d *prometheus.Desc, _ float64, labels ...string) {
			if d == descAtRisk {
				views["metric"] = labels[1]
			}
		})
		if slices.ContainsFunc(alert.Collect(w.State, forecast, nil, time.Now()), func(a *blixardv1.Alert) bool { return a.Type == "SystemMissing" }) {
			views["alert"] = "NoSystem"
		}

		for view, got := range views {
			if got != reason {
				t.Errorf("%s has the reason %q, want %q", view, got, reason)
			}
		}

		wait := &blixardv1.WaitVMRequest{Name: "web", Condition: blixardv1.VMCondition_VM_CONDITION_COPIED, Timeout: durationpb.New(0)}
		if _, err := api.VM.WaitVM(t.Context(), wait); !strings.Contains(fmt.Sprint(err), waitEnd) {
			t.Errorf("the wait ends with %v, want %q", err, waitEnd)
		}
	}

	wantViews("NoSystem", "did not reach the condition")
	reportStandby(&logv1.MissingRoot{StorePath: rpctest.StorePath, Error: "no space"})
	wantViews("NoSystem", "n2 can't copy its system: no space")
	reportStandby()
	wantViews("", "<nil>")
}
