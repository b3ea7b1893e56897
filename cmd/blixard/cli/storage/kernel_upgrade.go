package storage

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	// upgradeTimeout is the time for one VM: its stop, a boot that hangs, the next boot, and its health check.
	upgradeTimeout = 15 * time.Minute
	// upgradeMonitor is how long a restarted VM must stay healthy before the next one stops.
	upgradeMonitor = 3 * time.Second
)

type kernelOutdatedCmd struct{}

func (c *kernelOutdatedCmd) Run(cli *cmdclient.Client) error {
	list, err := cli.ListVMs(nil, false)
	if err != nil {
		return err
	}
	list.Vms = slices.DeleteFunc(list.Vms, func(vm *blixardv1.VM) bool { return !isOutdated(vm) })

	stored, err := cli.API.Image.ListKernels(cli.Context(), &blixardv1.ListKernelsRequest{})
	if err != nil {
		return err
	}

	table := output.Table{Head: []string{"NAME", "NODE", "KERNEL", "OUTDATED FOR", "NOTE"}}
	for _, vm := range list.Vms {
		kernel := vm.Status.Kernel
		version := cmp.Or(kernel.Version, "unknown")
		if len(stored.Kernels) > 0 && version == bootspec.ReleaseOf(stored.Kernels[0].Version) {
			version += " (other agent)"
		}

		note := cmp.Or(output.OneLine(kernel.Failure), whyNoUpgrade(vm, false).why)
		table.AddRow(vm.Name, vm.Name, vm.Status.Node, version, output.Age(kernel.OutdatedTime), note)
	}
	return cli.Print(list, table)
}

func isOutdated(vm *blixardv1.VM) bool { return vm.GetStatus().GetKernel().GetOutdatedTime() != nil }

func isPinned(vm *blixardv1.VM) bool { return vm.GetSpec().GetKernelVersion() != "" }

// obstacle is why 'kernel upgrade' leaves an outdated VM alone, and the remedy. NAME in next stands for the VM.
type obstacle struct{ why, next string }

const awaitHealth = "run 'blixard kernel upgrade NAME' when all replicas are healthy, or 'blixard vm restart NAME' now"

// whyNoUpgrade returns the obstacle that a VM itself has, or the zero value. isNamed is set if the user has named the VM.
func whyNoUpgrade(vm *blixardv1.VM, isNamed bool) obstacle {
	switch {
	case isPinned(vm):
		return obstacle{"is pinned", "remove the pin of NAME in its compose file or with 'blixard vm update VM --kernel-version=', and run 'blixard vm restart NAME'"}
	case vm.Spec.DeleteAfterEnd:
		return obstacle{"is temporary", "let NAME end, or run 'blixard vm restart NAME'"}
	case whyNotHealthy(vm) != "":
		return obstacle{whyNotHealthy(vm), awaitHealth}
	case mayRunJob(vm) && !isNamed:
		return obstacle{"may be running a job (the restart policy is not 'always')", "if the programs may start again, run 'blixard kernel upgrade NAME'"}
	}
	return obstacle{}
}

// mayRunJob reports whether a VM has a program that has not finished, and whose restart policy allows it to.
func mayRunJob(vm *blixardv1.VM) bool {
	programs := vm.Containers
	if len(programs) == 0 {
		programs = []*blixardv1.VM{vm}
	}

	return slices.ContainsFunc(programs, func(program *blixardv1.VM) bool {
		policy := program.GetEffectiveSpec().GetRestartPolicy()
		mayFinish := policy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER || policy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
		return mayFinish && vmview.ShouldRun(program) && !program.Status.Finished
	})
}

// whyNotHealthy returns what is wrong with a started VM or with one of its containers, or "". A guest that is still starting
// has no problem yet.
func whyNotHealthy(vm *blixardv1.VM) string {
	status := vm.Status
	switch {
	case status.Phase != blixardv1.VMPhase_VM_PHASE_RUNNING:
		return "is " + strings.ToLower(vmview.Phase(vm))
	case status.Health == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY:
		return "is unhealthy: " + output.OneLine(status.HealthMessage)
	}

	for _, container := range vm.Containers {
		if vmview.ShouldRun(container) && container.Status.Phase == blixardv1.VMPhase_VM_PHASE_FAILED {
			return "has the failed container " + container.Name
		}
	}
	return ""
}

type kernelUpgradeCmd struct {
	Names []string `arg:"" optional:"" name:"name" help:"Names of VMs (default: all that are outdated, not pinned, and have the restart policy always)." predictor:"vm"`
}

func (c *kernelUpgradeCmd) Run(cli *cmdclient.Client) error {
	if !cli.Flags.Wait || cli.Flags.RequestID != "" {
		return failure.Usagef("'kernel upgrade' waits for each of several restarts, so it supports neither --no-wait nor --request-id")
	}
	list, err := cli.ListVMs(nil, false)
	if err != nil {
		return err
	}
	names, err := c.selectVMs(list.Vms)
	if err != nil {
		return err
	}

	if len(names) > 0 {
		question := fmt.Sprintf("Restart %s, one at a time: %s?", output.Count(len(names), "VM"), strings.Join(names, ", "))
		if err := cli.Confirm(question); err != nil {
			return err
		}
	}

	u := &kernelUpgrade{cli: cli, all: list.Vms, areNamed: len(c.Names) > 0}
	for _, name := range cmdclient.NewStartOrder(cli.Context(), cli.API, names).Names {
		cli.RenewTimeout(upgradeTimeout)
		if err := u.upgrade(name); err != nil {
			return err
		}
	}
	return u.finish()
}

// selectVMs returns the names of the VMs to restart.
func (c *kernelUpgradeCmd) selectVMs(all []*blixardv1.VM) (names []string, _ error) {
	for _, name := range c.Names {
		if !slices.Contains(cmdclient.Names(all), name) {
			return nil, &failure.Failure{Code: failure.ExitNotFound, What: "no VM is named " + name, Next: "blixard kernel outdated"}
		}
	}

	for _, vm := range all {
		isChosen := slices.Contains(c.Names, vm.Name) || (len(c.Names) == 0 && !isPinned(vm))
		if isChosen && isOutdated(vm) {
			names = append(names, vm.Name)
		}
	}
	return names, nil
}

// kernelUpgrade is the progress of 'kernel upgrade'.
type kernelUpgrade struct {
	cli      *cmdclient.Client
	all      []*blixardv1.VM // at the beginning of the command
	upgraded []*blixardv1.VM
	skipped  []string
	remedies []string // obstacle.next for each of skipped
	areNamed bool     // the user has named the VMs
}

// upgrade restarts a VM, and waits until it is healthy with the current kernel. It skips a VM that can't be restarted now.
func (u *kernelUpgrade) upgrade(name string) error {
	cli := u.cli
	vm, err := u.findVM(name)
	if err != nil || !isOutdated(vm) { // another user may have stopped, restarted or deleted it
		return err
	}

	blocked := whyNoUpgrade(vm, u.areNamed)
	if blocked.why == "" {
		blocked.next = awaitHealth
		blocked.why, err = u.whyNeeded(vm)
		if err != nil {
			return err
		}
	}
	if blocked.why != "" {
		fmt.Fprintf(cli.Err, "%s %s, so it is not restarted.\n", name, blocked.why)
		u.skipped = append(u.skipped, name)
		u.remedies = append(u.remedies, blocked.next)
		return nil
	}

	// With the revision, the request fails if a user has stopped the VM in the meantime.
	request := &blixardv1.RestartVMRequest{Name: name, Uid: vm.Uid, Revision: vm.Revision, KeepContainers: true}
	restarted, err := cli.API.VM.RestartVM(cli.Context(), request)
	if err != nil {
		return err
	}
	vm, err = u.awaitHealthy(vm, restarted)
	if err != nil {
		return err
	}

	fmt.Fprintf(cli.Err, "%s is healthy with the kernel %s and the current agent.\n", name, vm.Status.Kernel.GetVersion())
	u.upgraded = append(u.upgraded, vm)
	return nil
}

// findVM returns a VM, or nil if it does not exist.
func (u *kernelUpgrade) findVM(name string) (*blixardv1.VM, error) {
	vm, err := u.cli.GetVM(name)
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil, nil
	}
	return vm, err
}

// whyNeeded returns why the services of a VM can't spare it now, or "".
func (u *kernelUpgrade) whyNeeded(vm *blixardv1.VM) (string, error) {
	services := servicesOf(vm)
	isShared := func(service string) bool { return slices.Contains(services, service) }
	for _, other := range u.all {
		if other.Name == vm.Name || !slices.ContainsFunc(servicesOf(other), isShared) {
			continue
		}

		replica, err := u.findVM(other.Name)
		if err != nil {
			return "", err
		}
		if vmview.ShouldRun(replica) && (whyNotHealthy(replica) != "" || replica.Status.Starting) {
			return "serves in place of the replica " + replica.Name + ", which is not healthy", nil
		}
	}
	return "", nil
}

// servicesOf returns the services of which a VM or its containers are replicas.
func servicesOf(vm *blixardv1.VM) (services []string) {
	for _, part := range slices.Concat([]*blixardv1.VM{vm}, vm.Containers) {
		if service := part.Spec.GetService(); service != "" {
			services = append(services, service)
		}
	}
	return services
}

// awaitHealthy waits until a VM has been healthy for upgradeMonitor. restarted is the answer to the restart of before.
func (u *kernelUpgrade) awaitHealthy(before, restarted *blixardv1.VM) (*blixardv1.VM, error) {
	var healthySince time.Time
	get := func() (*blixardv1.VM, error) { return u.cli.GetVM(restarted.Name) }
	done := func(vm *blixardv1.VM) (string, bool, error) {
		if problem := problemAfterRestart(restarted, vm); problem != "" {
			return "", false, u.upgradeFailure(before, vm, problem)
		}

		isUp := vm.Status.ObservedRevision >= restarted.Revision && whyNotHealthy(vm) == "" && !vm.Status.Starting
		switch {
		case !isUp:
			healthySince = time.Time{}
			return vmview.Progress(vm), false, nil
		case isOutdated(vm):
			return "", false, &failure.Failure{
				Code: failure.ExitError,
				What: "the VM " + vm.Name + " has restarted with its old kernel, so no further VM was restarted",
				Why:  "no responding node has the files of the current kernel, its host was lost during the restart, or the current kernel has just changed",
				Next: "see 'blixard node list', and run 'blixard kernel upgrade " + vm.Name + "' again",
			}
		case healthySince.IsZero():
			healthySince = time.Now()
		}
		return vmview.Progress(vm), time.Since(healthySince) >= upgradeMonitor, nil
	}

	next := fmt.Sprintf("see 'blixard vm get %s', and run 'blixard kernel upgrade' again", restarted.Name)
	return cmdclient.NewWait("restart "+restarted.Name, next, get, done).Await(u.cli)
}

// problemAfterRestart returns why a VM, which may be nil, has not come back from its restart, or "" while it still may.
func problemAfterRestart(restarted, vm *blixardv1.VM) string {
	if isTakenAway(restarted, vm) {
		return "a user has stopped, paused or deleted it"
	}
	status := vm.Status
	if failure := status.Kernel.GetFailure(); failure != "" {
		return failure
	}

	// Until then, the status is that of the old instance.
	if status.ObservedRevision < restarted.Revision && status.Phase != blixardv1.VMPhase_VM_PHASE_FAILED {
		return ""
	}
	for _, part := range slices.Concat([]*blixardv1.VM{vm}, vm.Containers) {
		switch status := part.Status; {
		case part != vm && status.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED: // a stopped container, or a completed job
		case status.Health == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY:
			return part.Name + " is unhealthy: " + status.HealthMessage
		case status.FailureCount > 0, status.Finished:
			return part.Name + " has ended: " + cmp.Or(status.LastFailure.GetMessage(), status.Message)
		}
	}
	return ""
}

// upgradeFailure returns the error for a VM that was before, and is now, which may be nil.
func (u *kernelUpgrade) upgradeFailure(before, now *blixardv1.VM, problem string) error {
	name := before.Name
	var next string
	switch {
	case isTakenAway(before, now):
		next = "run 'blixard kernel upgrade' again"
	case now.Status.Kernel.GetFailure() != "":
		next = fmt.Sprintf("see 'blixard logs %s'; 'blixard kernel upgrade %[1]s' tries again", name)
	default:
		next = fmt.Sprintf("see 'blixard logs %s'; %s", name, u.wayBack(before))
	}

	return &failure.Failure{
		Code: failure.ExitError,
		What: "the upgrade of " + name + " has failed, so no further VM was restarted",
		Why:  output.OneLine(problem),
		Next: next,
	}
}

// wayBack returns the commands that give a VM an earlier kernel. before is the VM before its restart.
func (u *kernelUpgrade) wayBack(before *blixardv1.VM) string {
	list, err := u.cli.API.Image.ListKernels(u.cli.Context(), &blixardv1.ListKernelsRequest{})
	if err != nil {
		return "'blixard kernel list' shows the kernels that 'blixard kernel use' can return to"
	}

	const commands = "run 'blixard kernel use %s' and 'blixard vm restart %s'"
	had := bootspec.KernelOf(before.EffectiveSpec.GetBoot())
	others := list.Kernels[min(1, len(list.Kernels)):]
	for _, kernel := range others {
		if kernel.Kernel.GetDigest() == had.Kernel.GetDigest() && kernel.Initrd.GetDigest() == had.Initrd.GetDigest() {
			return fmt.Sprintf("to return to its previous kernel and agent, "+commands, kernel.Version, before.Name)
		}
	}

	const gone = "its previous kernel and agent are no longer stored"
	if len(others) == 0 {
		return gone
	}
	return fmt.Sprintf(gone+"; to try others, "+commands, others[0].Version, before.Name)
}

// isTakenAway reports whether a user has stopped, paused or deleted a VM. now may be nil.
func isTakenAway(before, now *blixardv1.VM) bool {
	return now.GetUid() != before.Uid || now.DesiredState != blixardv1.DesiredState_DESIRED_STATE_RUNNING
}

// finish prints the VMs that were upgraded, and returns an error if others were skipped.
func (u *kernelUpgrade) finish() error {
	summary := "Restarted " + output.Count(len(u.upgraded), "VM") + ".\n"
	if err := u.cli.PrintText(&blixardv1.ListVMsResponse{Vms: u.upgraded}, "upgraded", summary); err != nil {
		return err
	}
	if len(u.skipped) == 0 {
		return nil
	}

	// VMs with the same remedy share one sentence.
	var next []string
	for i, remedy := range u.remedies {
		if slices.Index(u.remedies, remedy) < i {
			continue
		}
		var names []string
		for j, name := range u.skipped {
			if u.remedies[j] == remedy {
				names = append(names, name)
			}
		}
		next = append(next, strings.ReplaceAll(remedy, "NAME", strings.Join(names, " ")))
	}

	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "these VMs are still outdated: " + strings.Join(u.skipped, ", "),
		Next: strings.Join(next, "; "),
	}
}
