package check

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// TrialIsApart is the promise of docs/spec/backup.md#trial-restores.
const TrialIsApart = "a trial restore has no way to the real cluster, and no guest with a way out"

// trialInterval is the number of entries between two trials.
const trialInterval = 150

// trialsChecker restores states of the run as trials, in the middle of whatever the clients and the faults do. A trial has no
// machines here. The checker asks for the start of each VM, and looks at what hosts would get.
type trialsChecker struct{}

func (*trialsChecker) subscribe(w *env) {
	on(w, func(world.EntryApplied) {
		if w.Newest.Index%trialInterval != 0 {
			return
		}
		if state := w.View(); state != nil {
			w.checks["restores"]++
			if leak := tryTrial(state); leak != "" {
				w.FailRun(TrialIsApart, "the trial of the state at index %d %s", state.Revision(), leak)
			}
		}
	})
}

// tryTrial returns a clause about a fault in the trial of a state, or "".
func tryTrial(origin *cluster.State) string {
	var file bytes.Buffer
	if err := origin.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		return "has no backup: " + err.Error()
	}
	_, trial, err := cluster.ReadBackup(&file)
	if err != nil {
		return "has no backup: " + err.Error()
	}

	term := trial.Meta().AppliedTerm + 1
	restore := &logv1.RestoreOp{
		Node:  &logv1.AddNodeOp{Name: "spare", Key: "spare", Server: true, MaxClusterVersion: trial.Meta().Settings.GetClusterVersion()},
		Trial: &logv1.TrialStart{ClusterId: "trial", CaCertificate: []byte("new"), CaPrivateKey: []byte("new")},
	}
	resp := trial.Apply(trial.Revision()+cluster.RestoreGap, term, &logv1.Command{Op: &logv1.Command_Restore{Restore: restore}})
	if resp.Error != nil {
		return "is refused: " + resp.Error.Message
	}
	if leak := leakOfCluster(trial, resp.GetNode().GetId()); leak != "" {
		return leak
	}

	allVMs := func(yield func(*logv1.VM) bool) { trial.VMs("", yield) }
	for _, vm := range slices.Collect(allVMs) {
		start := &logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: vm.Name, Run: true, Restart: true}}}
		trial.Apply(trial.Revision()+1, term, start)
		if started := trial.VM(vm.Name); started != nil && !started.Deallocated && hasWayOut(trial, started) {
			return fmt.Sprintf("would run {%v}", started)
		}
	}
	return ""
}

func leakOfCluster(trial *cluster.State, spare uint64) string {
	recovery := trial.Meta().Recovery
	switch {
	case trial.Meta().ClusterId != "trial" || string(trial.Authority().GetPrivateKey()) != "new":
		return "keeps the identity of the real cluster"
	case !trial.HasOnly(spare) || len(recovery.OldMachines) > 0:
		return "has a node of the real cluster"
	case len(trial.Tokens()) > 0 || len(trial.Users()) != 1:
		return "admits a user of the real cluster"
	case backup.IsEnabled(trial):
		return "writes backups"
	case trial.AlertWebhook() != nil || len(trial.FloatingAddresses()) > 0:
		return "has a webhook or a floating address"
	}

	for network := range trial.Networks {
		if !network.Spec.Internal || network.Spec.Bridge != "" {
			return "has the open network " + network.Name
		}
	}
	return ""
}

func hasWayOut(trial *cluster.State, vm *logv1.VM) bool {
	spec := vm.Spec
	config := spec.GetFlake().GetConfig()
	leadsOut := func(nic *blixardv1.Interface) bool {
		return len(nic.Ports) > 0 || trial.Network(nic.GetNetwork()) == nil
	}
	isBridged := func(a *logv1.Attachment) bool { return a.Address6 == "" }

	return slices.Contains([]bool{
		spec.GetProcess() != nil,
		spec.Service == bootspec.IngressService,
		len(bootspec.PathUses(spec, vm.Runner.GetHostShares())) > 0,
		len(spec.Devices)+len(config.GetPciDevices()) > 0,
		len(config.GetPorts())+len(config.GetHostInterfaces()) > 0,
		config.GetHasInterfaces(),
		slices.ContainsFunc(spec.Interfaces, leadsOut),
		slices.ContainsFunc(vm.Attachments, isBridged),
	}, true)
}
