package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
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
	for _, attachment := range vm.GetAttachments() {
		list = append(list, attachment.Mac)
		for _, address := range []string{attachment.Address, attachment.Address6} {
			if address != "" {
				list = append(list, address)
			}
		}
	}
	return append(list, w.portsOf(vm)...)
}

// portsOf returns a VM's host ports, on both hosts of a migration, and its devices.
func (w *env) portsOf(vm *logv1.VM) (list []string) {
	for _, at := range bothPlacements(vm) {
		for _, p := range at.GetPorts() {
			where := fmt.Sprintf("node %d", at.NodeId)
			if machine := w.ByID(at.NodeId); machine != nil && machine.PortSpace() != "" {
				where = machine.PortSpace()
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

func (ck *addressesChecker) onEntry(w *env, latest *newest.State) {
	// All old claims end first, because one entry may pass an address from one VM to another.
	for _, change := range latest.ChangedVMs {
		ck.usedCount += addressesOf(change.New) - addressesOf(change.Old)
		for _, what := range ck.byVM[change.Old.GetUid()] {
			delete(ck.owner, what)
		}
		delete(ck.byVM, change.Old.GetUid())
	}

	last := map[string]int{} // only the last change of each VM counts
	for i, change := range latest.ChangedVMs {
		last[change.Name] = i
	}
	for i, change := range latest.ChangedVMs {
		if last[change.Name] == i {
			ck.claimResources(w, latest, change.New)
		}
	}

	for _, change := range latest.ChangedVMs {
		if change.Old == nil || len(change.Old.Attachments) == 0 {
			continue
		}
		for _, guest := range w.RunningGuests[change.Old.Uid] {
			ck.checkGuest(w, guest)
		}
	}
}

// loadState rebuilds the accounting from a whole state.
func (ck *addressesChecker) loadState(w *env, latest *newest.State) {
	ck.owner = map[string]string{}
	ck.byVM = map[string][]string{}
	ck.usedCount = 0

	for _, vm := range world.SortedValues(latest.VMs) {
		ck.usedCount += addressesOf(vm)
		ck.claimResources(w, latest, vm)
	}
	w.EachGuest(func(guest *world.Guest) { ck.checkGuest(w, guest) })
}

// checkAttachments checks that each interface has the network and the fixed addresses of its spec.
func (w *env) checkAttachments(latest *newest.State, vm *logv1.VM) {
	for i, want := range vm.GetSpec().NetworkInterfaces() {
		var attachment *logv1.Attachment
		if i < len(vm.Attachments) {
			attachment = vm.Attachments[i]
		}
		if attachment == nil || !matchesInterface(attachment, want) {
			w.FailRun("an interface has the addresses of its spec", "index %d: interface %d of %s is {%v}, and has {%v}",
				latest.Index, i, vm.Name, want, attachment)
		}
	}
}

// matchesInterface reports whether an attachment has the network of an interface, and the addresses that it names.
func matchesInterface(a *logv1.Attachment, want *blixardv1.Interface) bool {
	hasAddress := want.Address == "" || a.Address == want.Address
	hasMAC := want.Mac == "" || strings.EqualFold(a.Mac, want.Mac)
	return a.Network == want.GetNetwork() && hasAddress && hasMAC
}

// claimResources records the owner of all that a VM holds, which must have had none. The VM may be nil.
func (ck *addressesChecker) claimResources(w *env, latest *newest.State, vm *logv1.VM) {
	w.checkAttachments(latest, vm)

	for _, resource := range w.heldBy(vm) {
		w.checks["addresses"]++
		if owner := ck.owner[resource]; owner != "" {
			w.FailRun(w.promiseAbout(vm, resource), "index %d: %s is %s's, and was %s's", latest.Index, resource, vm.Uid, owner)
		}
		ck.owner[resource] = vm.Uid
		ck.byVM[vm.Uid] = append(ck.byVM[vm.Uid], resource)
	}
}

// promiseAbout returns the promise that a second owner of one of a VM's resources breaks.
func (w *env) promiseAbout(vm *logv1.VM, resource string) string {
	for _, device := range vm.GetPlacement().GetDevices() {
		if resource == deviceOf(vm, device) {
			return oneDevice
		}
	}
	if slices.Contains(w.portsOf(vm), resource) {
		return onePort
	}
	return oneAddress
}

// addressesOf returns how many addresses of NetworkName a VM has.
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
func (ck *addressesChecker) checkUsage(w *env, state *cluster.State) {
	have := ck.usedCount
	if w.Newest.VMs == nil || w.Newest.Index != state.Revision() {
		have = 0
		state.VMs("", func(vm *logv1.VM) bool {
			have += addressesOf(vm)
			return true
		})
	}

	_, used := state.Addresses().Use(state.Network(client.NetworkName).GetSpec())
	if used != have {
		w.FailRun(inUse, "index %d: %d addresses of %s are in use, and VMs have %d", state.Revision(), used, client.NetworkName, have)
	}
}

// checkGuest checks that a guest's addresses still belong to its VM.
func (ck *addressesChecker) checkGuest(w *env, guest *world.Guest) {
	latest := &w.Newest
	if w.isOutsideCluster(guest) {
		return
	}

	for _, nic := range guest.Nets {
		w.checks["addresses"]++
		if owner := ck.owner[nic.Mac]; owner != guest.Instance.UID {
			w.FailRun(stillHas, "index %d: %s lives on %s with %s, which is %q's",
				latest.Index, guest.Instance, guest.Machine.Name, nic.Mac, owner)
		}

		for _, prefix := range []string{nic.Address, nic.Address6} {
			address, _, _ := strings.Cut(prefix, "/")
			if owner := ck.owner[address]; address != "" && owner != guest.Instance.UID {
				w.FailRun(stillHas, "index %d: %s lives on %s with %s, which is %q's",
					latest.Index, guest.Instance, guest.Machine.Name, address, owner)
			}
		}
	}
}
