package schedule

import (
	"slices"
	"strings"
	"testing"
)

// exactFit returns a need that uses every feature, and a host that has just enough for it.
func exactFit() (*Host, *Requirements) {
	return &Host{
		ID: 7, Capacity: Resources{900_000, 5000, 70_000, 0}, Used: Resources{100_000, 2000, 30_000, 0}, Hypervisors: []Hypervisor{{ID: 3, Can: 4}},
		Labels: map[string]string{"zone": "a"}, Bridges: true, Shares: true, Directories: []string{"/srv/./", "/data"},
		Interfaces: map[string]string{"tap1": "db"}, Devices: map[string]int{"gpu": 2},
	}, &Requirements{
		Resources: Resources{800_000, 3000, 40_000, 0}, Accept: []HypervisorOption{{ID: 3, Name: "qemu", KVM: true}}, Wants: []Capability{{4, "pause"}},
		Require: map[string]string{"zone": "a"}, Bridges: true, Shares: true, Directories: []string{"/srv/www"}, Ports: []Port{{Number: 80}},
		Interfaces: []string{"tap0"}, Devices: []Devices{{"gpu", 2}}, Only: 7, Local: []Local{{Host: 7, What: "disk root", Where: "n7"}},
	}
}

func TestEachMismatchIsOneObstacle(t *testing.T) {
	full := &Shortage{FreeMiB: 100, NeededMiB: 300}
	for _, c := range []struct {
		change  func(*Host, *Requirements)
		want    string
		forever bool
	}{
		{func(h *Host, n *Requirements) {}, "", false},
		{func(h *Host, n *Requirements) { h.Away = true }, "has no lease", false},
		{func(h *Host, n *Requirements) { h.Cordoned = true }, "is cordoned", false},
		{func(h *Host, n *Requirements) { h.Suspect = true }, "does not respond", false},
		{func(h *Host, n *Requirements) { n.Only = 1 }, "does not have the snapshot", false},
		{func(h *Host, n *Requirements) { n.Local[0].Host = 8 }, "is not n7, which has the VM's disk root", false},
		{func(h *Host, n *Requirements) {
			h.Full = full
			n.Only = 0
		}, "", false},
		{func(h *Host, n *Requirements) {
			h.Full = full
			n.Local = nil
		}, "", false},
		{func(h *Host, n *Requirements) {
			h.Full = full
			n.Only = 0
			n.Local = nil
		}, "when 300 MiB are free", false},
		{func(h *Host, n *Requirements) { h.Hypervisors = nil }, "has no qemu", true},
		{func(h *Host, n *Requirements) { n.Accept[0] = HypervisorOption{Name: "process"} }, "does not allow process VMs", true},
		{func(h *Host, n *Requirements) { h.NoKVM = true }, "KVM, which qemu needs", true},
		{func(h *Host, n *Requirements) { h.Hypervisors[0].Can = 3 }, "has qemu, but without support for pause", true},
		{func(h *Host, n *Requirements) { n.Nix = true }, "can't build NixOS systems", true},
		{func(h *Host, n *Requirements) { h.Labels = nil }, "does not have the label zone=a", true},
		{func(h *Host, n *Requirements) { h.Bridges = false }, "can't attach VMs to bridges", true},
		{func(h *Host, n *Requirements) {
			h.Bridges = false
			n.Bridges = false
		}, "", false},
		{func(h *Host, n *Requirements) { h.Shares = false }, "'blixard node get' shows the reason", true},
		{func(h *Host, n *Requirements) {
			h.Shares = false
			h.SharesWhy = "no virtiofsd"
		}, "with VMs: no virtiofsd", true},
		{func(h *Host, n *Requirements) {
			h.Shares = false
			n.Shares = false
		}, "", false},
		{func(h *Host, n *Requirements) { h.Directories = nil }, "shares none of its directories with VMs, not /srv/www", true},
		{func(h *Host, n *Requirements) { h.Directories[0] = "/var" }, "shares only /var, /data of its", true},
		{func(h *Host, n *Requirements) { n.Interfaces[0] = "tap1" }, "the interface tap1 of the VM db", true},
		{func(h *Host, n *Requirements) { h.Taken = []Taken{{Port{80, false}, "db", ""}} }, "its port 80/tcp to the VM db", true},
		{func(h *Host, n *Requirements) { h.Taken = []Taken{{Port{53, true}, "db", "n8"}} }, "as n8, which forwards port 53/udp to the VM db", true},
		{func(h *Host, n *Requirements) { n.Devices[0].Count++ }, "has 2 free devices of the kind gpu, and 3 are", false},
		{func(h *Host, n *Requirements) { n.Devices[0].Count++; h.Empty = true }, "has only 2 devices of the kind gpu, and 3 are", true},
		{func(h *Host, n *Requirements) { h.UnusableDevices = []UnusableDevice{{"gpu", "a", "busy"}} }, "", false},
		{func(h *Host, n *Requirements) {
			h.UnusableDevices = []UnusableDevice{{"nic", "a", "up"}, {"gpu", "b", "busy"}}
			n.Devices[0].Count++
		}, "can't pass the device b to a VM: busy", false},
		{func(h *Host, n *Requirements) {
			h.UnusableDevices = []UnusableDevice{{"nic", "a", "up"}}
			n.Devices[0].Kind = "a" // as a flake names it
		}, "can't pass the device a to a VM: up", false},
		{func(h *Host, n *Requirements) { n.MilliCPU += 500 }, "has 800 free vCPUs, and 800.5 are", false},
		{func(h *Host, n *Requirements) { n.MilliCPU += 1000; h.Empty = true }, "has only 800 vCPUs, and 801 are", true},
		{func(h *Host, n *Requirements) { h.Used.MemoryMiB = 6000 }, "has 0 MiB of free memory, and 3000 MiB are", false},
		{func(h *Host, n *Requirements) { n.MemoryMiB++; h.Empty = true }, "has only 3000 MiB of memory, and 3001 MiB are", true},
		{func(h *Host, n *Requirements) { n.DiskMiB++ }, "has 40000 MiB of free disk space, and 40001 MiB are", false},
		{func(h *Host, n *Requirements) { n.DiskMiB++; h.Empty = true }, "has only 40000 MiB of disk space, and 40001 MiB are", true},
	} {
		h, n := exactFit()
		c.change(h, n)
		got := Obstacles(nil, h, *n)
		id, hypervisor, ok := Choose(slices.Values([]*Host{h}), n)
		switch {
		case c.want == "":
			if len(got) > 0 || !ok || id != 7 || hypervisor != 3 {
				t.Errorf("obstacles %v; chose %d, %d, %t", got, id, hypervisor, ok)
			}
		case ok || id != 0 || hypervisor != 0:
			t.Errorf("%s: chose %d, %d, %t", c.want, id, hypervisor, ok)
		case len(got) != 1 || !strings.Contains(got[0].String(), c.want) || got[0].IsUnresolvable() != c.forever || (got[0].Kind == Full && got[0].Free != full.FreeMiB):
			t.Errorf("got %v, want %q, forever: %t", got, c.want, c.forever)
		}
	}
}
