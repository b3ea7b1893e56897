package sim

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeAddresses checks that each IP address, MAC address, host port and device belongs to one VM. A
// VM keeps them while it has a guest, and nothing else is marked as used. Nodes on one machine share
// their ports. An interface gets the addresses that its spec names.
//
// The judge derives its own accounting from the VM records.
type judgeAddresses struct {
	owner     map[string]string   // "lan 10.0.0.2", "02:...", "node 3 port 8080/1" -> uid
	byVM      map[string][]string // the same, by uid
	usedCount uint32              // addresses of theNetwork that VMs have in the newest state
	// backupSpecs has the spec generations in the backup, by uid. A restore raises them.
	backupSpecs map[string]uint32
}

const (
	oneAddress = "an address is one VM's"
	onePort    = "a port leads to one VM"
	stillHas   = "what lives has its address"
	inUse      = "addresses in use are those that VMs have"
)

func (j *judgeAddresses) subscribe(w *env) {
	eachGeneration(w, func() { *j = judgeAddresses{owner: map[string]string{}, backupSpecs: map[string]uint32{}} })
	onEntry(w, j.onEntry)
	on(w, func(e StateFollowed) { j.checkUsage(w, e.State) })
	on(w, func(StateLoaded) { j.loadState(w, &w.newest) })
	on(w, func(e GuestStarted) { j.checkGuest(w, e.Guest) })
	on(w, func(RestoreBegun) {
		w.backup.VMs("", func(vm *logv1.VM) bool {
			j.backupSpecs[vm.Uid] = vm.SpecGeneration
			return true
		})
	})
}

// heldBy returns the addresses, ports and devices in a VM's record.
func (w *env) heldBy(vm *logv1.VM) (list []string) {
	for _, a := range vm.GetAttachments() {
		list = append(list, a.Mac)
		if a.Network != "" {
			list = append(list, a.Network+" "+a.Address)
		}
	}
	return append(list, w.portsOf(vm)...)
}

// portsOf returns a VM's host ports, on both hosts of a migration, and its devices.
func (w *env) portsOf(vm *logv1.VM) (list []string) {
	for _, at := range []*logv1.Placement{vm.GetPlacement(), vm.GetMigration().GetOther()} {
		for _, p := range at.GetPorts() {
			where := fmt.Sprintf("node %d", at.NodeId)
			if m := w.byID(at.NodeId); m != nil && m.portSpace() != "" {
				where = m.portSpace()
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

func (j *judgeAddresses) onEntry(w *env, n *newest) {
	for _, c := range n.changed {
		j.usedCount += addressesOf(c.is) - addressesOf(c.was)
		for _, what := range j.byVM[c.was.GetUid()] {
			delete(j.owner, what)
		}
		delete(j.byVM, c.was.GetUid())
	}
	last := map[string]int{} // only the last change of each VM counts
	for i, c := range n.changed {
		last[c.name] = i
	}
	for i, c := range n.changed {
		if last[c.name] == i {
			j.claimResources(w, n, c.is)
		}
	}
	for _, c := range n.changed {
		if c.was == nil || len(c.was.Attachments) == 0 {
			continue
		}
		for _, g := range w.running[c.was.Uid] {
			j.checkGuest(w, g)
		}
	}
}

// loadState rebuilds the accounting from a whole state.
func (j *judgeAddresses) loadState(w *env, n *newest) {
	j.owner, j.byVM, j.usedCount = map[string]string{}, map[string][]string{}, 0
	for _, vm := range sortedValues(n.vms) {
		j.usedCount += addressesOf(vm)
		j.claimResources(w, n, vm)
	}
	w.eachGuest(func(g *guest) { j.checkGuest(w, g) })
}

// checkAttachments checks that each interface has the network and the fixed addresses of its spec.
func checkAttachments(w *env, n *newest, vm *logv1.VM) {
	for i, want := range vm.GetSpec().GetNetworks() {
		var a *logv1.Attachment
		if i < len(vm.Attachments) {
			a = vm.Attachments[i]
		}
		if a == nil || a.Network != want.GetNetwork() || want.Address != "" && a.Address != want.Address || want.Mac != "" && !strings.EqualFold(a.Mac, want.Mac) {
			w.failRun("an interface has the addresses of its spec", "index %d: interface %d of %s is {%v}, and has {%v}", n.index, i, vm.Name, want, a)
		}
	}
}

func (j *judgeAddresses) claimResources(w *env, n *newest, vm *logv1.VM) {
	checkAttachments(w, n, vm)
	for _, what := range w.heldBy(vm) {
		w.checks["addresses"]++
		if by := j.owner[what]; by != "" {
			rule := oneAddress
			if slices.Contains(w.portsOf(vm), what) {
				rule = onePort
			}
			if slices.ContainsFunc(vm.GetPlacement().GetDevices(), func(d *logv1.Device) bool { return what == deviceOf(vm, d) }) {
				rule = oneDevice
			}
			w.failRun(rule, "index %d: %s is %s's, and was %s's", n.index, what, vm.Uid, by)
		}
		j.owner[what], j.byVM[vm.Uid] = vm.Uid, append(j.byVM[vm.Uid], what)
	}
}

// addressesOf is how many addresses of theNetwork a VM has.
func addressesOf(vm *logv1.VM) (n uint32) {
	for _, a := range vm.GetAttachments() {
		if a.Network == theNetwork {
			n++
		}
	}
	return n
}

// checkUsage compares the cluster's count of used addresses with the judge's. For an older state, it
// counts again.
func (j *judgeAddresses) checkUsage(w *env, v *cluster.State) {
	have := j.usedCount
	if n := &w.newest; n.vms == nil || n.index != v.Revision() {
		have = 0
		v.VMs("", func(vm *logv1.VM) bool {
			have += addressesOf(vm)
			return true
		})
	}
	if _, used := v.NetworkUse(theNetwork); used != have {
		w.failRun(inUse, "index %d: %d addresses of %s are in use, and VMs have %d", v.Revision(), used, theNetwork, have)
	}
}

// checkGuest checks that a guest's addresses still belong to its VM.
func (j *judgeAddresses) checkGuest(w *env, g *guest) {
	n := &w.newest
	if n.vms == nil || n.meta.GetUnsettled() || g.orphan || w.clients.wronglyOff[g.m.id] && g.dir.looserLease().class == logv1.LeaseClass_LEASE_CLASS_NONE {
		return // the same exceptions as in judgePlaced
	}
	if w.generation > 1 && g.dir.specGeneration > j.backupSpecs[g.instance.UID] && g.dir.specGeneration < w.backup.VMByUID(g.instance.UID).GetSpecGeneration() {
		return // the backup lacks the guest's spec, and its host is about to restart it: see docs/backup.md
	}
	for _, i := range g.nets {
		w.checks["addresses"]++
		if by := j.owner[i.Mac]; by != g.instance.UID {
			w.failRun(stillHas, "index %d: %s lives on %s with %s, which is %q's", n.index, g.instance, g.m.Name, i.Mac, by)
		}
		if i.Network == "" {
			continue
		}
		address, _, _ := strings.Cut(i.Address, "/")
		if by := j.owner[i.Network+" "+address]; by != g.instance.UID {
			w.failRun(stillHas, "index %d: %s lives on %s with %s, which is %q's", n.index, g.instance, g.m.Name, address, by)
		}
	}
}
