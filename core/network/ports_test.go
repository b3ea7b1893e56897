package network

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func publishing(name string, p *blixardv1.PortForward) *logv1.VM {
	w := &blixardv1.Interface{Kind: blixardv1.OnNetwork("default"), Ports: []*blixardv1.PortForward{p}}
	return &logv1.VM{Name: name, Spec: &blixardv1.VMSpec{Interfaces: []*blixardv1.Interface{w}}}
}

// The index finds the same overlaps as a comparison with all other VMs.
func TestPortIsPublishedOnce(t *testing.T) {
	rules := PortRules{
		Network: func(string) *logv1.ClusterNetwork { return nil }, ReachingHosts: slices.Values([]*logv1.ClusterNetwork{}),
		IsFloating: func(string) bool { return true },
	}
	rapid.Check(t, func(t *rapid.T) {
		var x Index
		vms := make([]*logv1.VM, 6)
		for range 30 {
			i := rapid.IntRange(0, len(vms)-1).Draw(t, "vm")
			p := &blixardv1.PortForward{
				Address:  rapid.SampledFrom([]string{"", "0.0.0.0", "::", "::1", "10.0.0.1", "10.0.0.10"}).Draw(t, "address"),
				HostPort: rapid.Uint32Range(95, 105).Draw(t, "port"), Count: rapid.Uint32Range(0, 4).Draw(t, "count"),
				Protocol: blixardv1.Protocol(rapid.IntRange(1, 2).Draw(t, "protocol")),
			}
			vm := publishing(fmt.Sprint(i), p)
			if vms[i].GetDeleting() { // such a VM is never updated, so this is a new one
				x.UpdateVM(vms[i], nil)
				vms[i] = nil
			}
			taken := slices.ContainsFunc(vms, func(o *logv1.VM) bool {
				return o != nil && o.Name != vm.Name && !o.Deleting && vmspec.ForwardsOverlap(o.Spec.Interfaces[0].Ports[0], p)
			})
			if err := x.CheckPorts(vm, vms[i], rules); (err != nil) != taken {
				t.Fatalf("%v: %v, taken: %v", p, err, taken)
			}
			if !taken {
				vm.Deleting = rapid.IntRange(0, 5).Draw(t, "deleting") == 0
				x.UpdateVM(vms[i], vm)
				vms[i] = vm
			}
		}
	})
}
