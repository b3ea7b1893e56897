package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// addressesChecker checks that each IP address, MAC address, host port and device belongs to one VM. A
// VM keeps them while it has a guest, and nothing else is marked as used. Nodes on one machine share
// their ports. An interface gets the addresses that its spec names.
//
// The checker derives its own accounting from the VM records.
type addressesChecker struct {
	owner     map[string]string   // "10.0.0.2", "02:...", "node 3 port 8080/1" -> uid
	byVM      map[string][]string // the same, by uid
	usedCount uint32              // addresses of NetworkName that VMs have in the newest state
}

const (
	oneAddress = "an address is one VM's"
	onePort    = "a port leads to one VM"
	stillHas   = "what lives has its address"
	inUse      = "addresses in use are those that VMs have"
)

func (ck *addressesChecker) subscribe(w *env) {
	w.eachGeneration(func() { *ck = addressesChecker{owner: map[string]string{}} })
	w.onEntry(ck.onEntry)
	on(w, func(e world.StateFollowed) { ck.checkUsage(w, e.State) })
	on(w, func(world.StateLoaded) { ck.loadState(w, &w.Newest) })
	on(w, func(e world.GuestStarted) { ck.checkGuest(w, e.Guest) })
}

// heldBy returns the addresses, ports and devices in a VM's record.
func (w *env) heldBy(vm *logv1.VM) (list []string) {
	for _, a := range vm.GetAttachments() {
		list = append(list, a.Mac)
		for _, address := range []string{a.Address, a.Address6} {
			if address != "" {
				list = append(list, address)
			}
		}
	}
	return append(list, w.portsOf(vm)...)
}

// portsOf returns a VM's host ports, on both hosts of a migration, and its devices.
func (w *env) portsOf(vm *logv1.VM) (list []string) {
	for _, at := range []*logv1.Placement{vm.GetPlacement(), vm.GetMigration().GetOther()} {
		for _, p := range at.GetPorts() {
			where := fmt.Sprintf("node %d", at.NodeId)
			if m := w.ByID(at.NodeId); m != nil && m.PortSpace() != "" {
				where = m.PortSpace()
			}
			list = append(list, fmt.Sprintf("%s port %d/%d", where, p.Port, p.Protocol))
		}
	}
	if vm.GetMigration().GetOffline() { // the VM stops before the target opens the ports
		list = slices.Compact(slices.Sorted(slices.Values(list)))
	}
	for _, d := range vm.GetPlacement().GetDevices() {
		list = append(list, deviceOf(vm, d))
	}
	return list
}

func deviceOf(vm *logv1.VM, d *logv1.Device) string {
	return fmt.Sprintf("node %d device %s", vm.Placement.NodeId, d.Address)
}

func (ck *addressesChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		ck.usedCount += addressesOf(c.New) - addressesOf(c.Old)
		for _, what := range ck.byVM[c.Old.GetUid()] {
			delete(ck.owner, what)
		}
		delete(ck.byVM, c.Old.GetUid())
	}
	last := map[string]int{} // only the last change of each VM counts
	for i, c := range n.ChangedVMs {
		last[c.Name] = i
	}
	for i, c := range n.ChangedVMs {
		if last[c.Name] == i {
			ck.claimResources(w, n, c.New)
		}
	}
	for _, c := range n.ChangedVMs {
		if c.Old == nil || len(c.Old.Attachments) == 0 {
			continue
		}
		for _, g := range w.RunningGuests[c.Old.Uid] {
			ck.checkGuest(w, g)
		}
	}
}

// loadState rebuilds the accounting from a whole state.
func (ck *addressesChecker) loadState(w *env, n *newest.State) {
	ck.owner = map[string]string{}
	ck.byVM = map[string][]string{}
	ck.usedCount = 0
	for _, vm := range world.SortedValues(n.VMs) {
		ck.usedCount += addressesOf(vm)
		ck.claimResources(w, n, vm)
	}
	w.EachGuest(func(g *world.Guest) { ck.checkGuest(w, g) })
}

// checkAttachments checks that each interface has the network and the fixed addresses of its spec.
func (w *env) checkAttachments(n *newest.State, vm *logv1.VM) {
	for i, want := range vm.GetSpec().NetworkInterfaces() {
		var a *logv1.Attachment
		if i < len(vm.Attachments) {
			a = vm.Attachments[i]
		}
		if a == nil || a.Network != want.GetNetwork() || want.Address != "" && a.Address != want.Address ||
			want.Mac != "" && !strings.EqualFold(a.Mac, want.Mac) {
			w.FailRun("an interface has the addresses of its spec", "index %d: interface %d of %s is {%v}, and has {%v}", n.Index, i, vm.Name, want, a)
		}
	}
}

func (ck *addressesChecker) claimResources(w *env, n *newest.State, vm *logv1.VM) {
	w.checkAttachments(n, vm)
	for _, what := range w.heldBy(vm) {
		w.checks["addresses"]++
		if by := ck.owner[what]; by != "" {
			rule := oneAddress
			if slices.Contains(w.portsOf(vm), what) {
				rule = onePort
			}
			if slices.ContainsFunc(vm.GetPlacement().GetDevices(), func(d *logv1.Device) bool { return what == deviceOf(vm, d) }) {
				rule = oneDevice
			}
			w.FailRun(rule, "index %d: %s is %s's, and was %s's", n.Index, what, vm.Uid, by)
		}
		ck.owner[what] = vm.Uid
		ck.byVM[vm.Uid] = append(ck.byVM[vm.Uid], what)
	}
}

// addressesOf is how many addresses of NetworkName a VM has.
func addressesOf(vm *logv1.VM) (n uint32) {
	for _, a := range vm.GetAttachments() {
		if a.Network == client.NetworkName {
			n++
		}
	}
	return n
}

// checkUsage compares the cluster's count of used addresses with the checker's. For an older state, it
// counts again.
func (ck *addressesChecker) checkUsage(w *env, v *cluster.State) {
	have := ck.usedCount
	if n := &w.Newest; n.VMs == nil || n.Index != v.Revision() {
		have = 0
		v.VMs("", func(vm *logv1.VM) bool {
			have += addressesOf(vm)
			return true
		})
	}
	if _, used := v.Addresses().Use(v.Network(client.NetworkName).GetSpec()); used != have {
		w.FailRun(inUse, "index %d: %d addresses of %s are in use, and VMs have %d", v.Revision(), used, client.NetworkName, have)
	}
}

// checkGuest checks that a guest's addresses still belong to its VM.
func (ck *addressesChecker) checkGuest(w *env, g *world.Guest) {
	n := &w.Newest
	if w.isOutsideCluster(g) {
		return
	}
	for _, i := range g.Nets {
		w.checks["addresses"]++
		if by := ck.owner[i.Mac]; by != g.Instance.UID {
			w.FailRun(stillHas, "index %d: %s lives on %s with %s, which is %q's", n.Index, g.Instance, g.Machine.Name, i.Mac, by)
		}
		for _, prefix := range []string{i.Address, i.Address6} {
			if address, _, _ := strings.Cut(prefix, "/"); address != "" && ck.owner[address] != g.Instance.UID {
				w.FailRun(stillHas, "index %d: %s lives on %s with %s, which is %q's", n.Index, g.Instance, g.Machine.Name, address, ck.owner[address])
			}
		}
	}
}
