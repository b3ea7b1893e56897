package daemon

import (
	"maps"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestMetricsFollowCopies(t *testing.T) {
	nodes := []*rpctest.Node{{}, {}, {}}
	w := rpctest.StartCluster(t, rpctest.NoTLS, nodes...)
	for _, n := range nodes {
		w.BootHost(n.ID)
	}
	w.Apply(&logv1.Command{Op: &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: "data", Host: "n1", Spec: &logv1.VolumeSpec{SizeMib: 8}}}})
	boot := &blixardv1.BootImage{Kernel: w.AnnounceKernel()}
	if _, err := rpctest.Dial(t, nil, nodes[0]).API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "db", Spec: &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Boot{Boot: boot}, Copies: 2, Volumes: []*blixardv1.VolumeMount{{Volume: "data"}},
		Interfaces: []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: "none"}}},
	}}); err != nil {
		t.Fatal(err)
	}
	disposable := rpctest.ProcessSpec()
	disposable.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	w.Apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "disposable", Spec: disposable}}})
	catchUp := func(percent uint32) {
		for range 4 {
			for _, n := range nodes {
				w.ReportVolumes(n.ID, percent)
				w.ReportVMs(n.ID)
			}
		}
	}
	type series = map[string]float64
	want := func(want series) {
		t.Helper()
		got := series{}
		collectCopies(w.State, w.State.HostLossRisk, func(d *prometheus.Desc, v float64, labels ...string) {
			if v != 0 {
				got[regexp.MustCompile(`blixard_(\w+)`).FindStringSubmatch(d.String())[1]+" "+strings.Join(labels, " ")] = v
			}
		})
		if !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}

	catchUp(42)
	want(series{"vms_with_data false": 1, "vm_at_risk db NoCopy": 1, "volume_missing_copies data": 1, "volume_copies ready": 1, "volume_copies catching_up": 1})
	catchUp(100)
	want(series{"vms_with_data true": 1, "volume_copies ready": 2})
	w.Apply(&logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: "n2", Cordoned: true}}})
	want(series{"vms_with_data false": 1, "vm_at_risk db NoHostFits": 1, "volume_copies ready": 2})
	w.SilenceHost(nodes[2].ID)
	want(series{"vms_with_data false": 1, "vm_at_risk db NoQuorum": 1, "volume_copies ready": 2})
	w.SilenceHost(nodes[1].ID)
	want(series{"vms_with_data false": 1, "vm_at_risk db NoCopy": 1, "volume_missing_copies data": 1, "volume_copies ready": 1, "volume_copies absent": 1})
}
