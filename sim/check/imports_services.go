package check

import "github.com/blixard/blixard/sim/world"

// OldServiceIsOff is the promise about the service that a take-over replaces.
const OldServiceIsOff = "the old service never runs beside its taken-over VM"

// watchOldServices is the part of the checker "imports" that follows take-overs. It keeps what it knows after a restore of
// the cluster, because the guests of the old one may still run.
func watchOldServices(w *env) {
	replaced := map[string]*world.OldService{} // by the uid of a VM that has started during its take-over
	var uids []string                          // its keys, in a fixed order

	on(w, func(e world.GuestStarted) {
		uid := e.Guest.Instance.UID
		if vm := w.Newest.VMs[w.Newest.Names[uid]]; vm.GetTakeOver() != "" && replaced[uid] == nil {
			replaced[uid] = e.Guest.Machine.OldService(vm.TakeOver)
			uids = append(uids, uid)
		}

		if service := replaced[uid]; service != nil {
			w.checks["imports"]++
			if service.IsRunning {
				w.FailRun(OldServiceIsOff, "%s starts while %s runs on %s", e.Guest.Instance, service.Name, service.Machine.Name)
			}
		}
	})

	on(w, func(e world.OldServiceStarted) {
		w.checks["imports"]++
		for _, uid := range uids {
			if count, where := w.Live(uid); count > 0 && replaced[uid] == e.Service {
				w.FailRun(OldServiceIsOff, "%s starts on %s while the VM %s runs: %v", e.Service.Name, e.Service.Machine.Name, uid, where)
			}
		}
	})
}
