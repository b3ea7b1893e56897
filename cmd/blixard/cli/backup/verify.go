package backup

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/access"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	// verifyTimeout is the default time for each VM to become healthy. A database first recovers, as after a power cut.
	verifyTimeout = 10 * time.Minute
	// settleTime is how long a VM without a health check must keep running.
	settleTime = 10 * time.Second
)

type verifyCmd struct {
	Choice          choice `embed:""`
	SkipFileSystems bool   `help:"Don't run e2fsck on the volumes and disks."`
}

// Help returns the details for --help.
func (*verifyCmd) Help() string {
	return `Blixard reads all data of the backup, and checks each ext4 file system in a temporary VM. It then starts the VMs of the backup in new internal networks, and waits for their health checks. These VMs get no ports, shares or devices, and are deleted afterwards, even if this command is killed. The originals keep running.`
}

func (c *verifyCmd) Run(cli *cmdclient.Client) error {
	req, err := c.Choice.request(cli)
	if err != nil {
		return err
	}
	if !cli.Flags.Wait {
		return failure.Usagef("--no-wait can't be used, because the VMs of the check end with this command")
	}
	if err := cli.Require(access.Administer); err != nil {
		return err
	}
	req.Isolated = true

	return cli.WithLock("", func(_ context.Context, id uint64) error {
		req.Session = id
		plan, err := callRestore(cli, req, printPlan)
		if err != nil {
			return err
		}

		fmt.Fprintln(cli.Err, "All data of these backups were read, and have the right checksums.")
		if !c.SkipFileSystems {
			if err := verifyDisks(cli, plan, id); err != nil {
				return err
			}
		}

		for _, item := range plan.GetItems() {
			if item.Kind != blixardv1.RestoreKind_RESTORE_KIND_VM {
				continue
			}
			result, err := verifyVM(cli, item)
			if err != nil {
				return err
			}
			fmt.Fprintln(cli.Err, "The test VM for", output.OneLine(item.OriginalName), result+".")
		}
		return cmp.Or(printData(cli, plan), checkNothingOmitted("the backup is incomplete", plan))
	})
}

// verifyVM starts an isolated VM, and returns what it has shown. The VM keeps running, because the next one may need it.
func verifyVM(cli *cmdclient.Client, item *blixardv1.RestoreItem) (result string, _ error) {
	if !item.Starts {
		return "was not started, because the original did not run at its backup, or is a one-off", nil
	}

	cli.RenewTimeout(verifyTimeout)
	vm, err := cli.API.VM.StartVM(cli.Context(), &blixardv1.StartVMRequest{Name: item.Name})
	if err != nil {
		return "", err
	}
	if vmview.NeedsBuild(vm) {
		cli.ExtendTimeout(cmdclient.BuildTimeout)
	}

	var watch bootWatch
	get := func() (*blixardv1.VM, error) { return cli.GetVM(item.Name) }
	done := func(vm *blixardv1.VM) (string, bool, error) {
		return vmview.Progress(vm), watch.observe(vm, time.Now()), nil
	}
	last, err := cmdclient.NewWait("verify "+item.OriginalName, "", get, done).Await(cli)

	switch {
	case cli.CommandContext().Err() != nil:
		return "", cli.CommandContext().Err()
	case err != nil && !cli.IsTimeUp(err):
		return "", err
	case err != nil:
		return "", &failure.Failure{
			Code: failure.ExitTimeout,
			What: fmt.Sprintf("%s from the backup %.8s was not healthy within %s", item.OriginalName, item.BackupId, cli.TimeLimit()),
			Why:  withLastLines(cli, item.Name, "last seen: "+vmview.Progress(last)),
			Next: "allow more time with --timeout",
		}
	case watch.problem != "":
		return "", &failure.Failure{
			Code: failure.ExitError,
			What: fmt.Sprintf("%s from the backup %.8s does not work in isolation", item.OriginalName, item.BackupId),
			Why:  withLastLines(cli, item.Name, watch.problem),
			Next: adviceAfterFailure(cli, item),
		}
	}
	return watch.success, nil
}

func adviceAfterFailure(cli *cmdclient.Client, item *blixardv1.RestoreItem) string {
	original, _ := cli.GetVM(item.OriginalName) // it may have been deleted
	if shares := original.GetEffectiveSpec().GetShares(); len(shares) > 0 {
		return fmt.Sprintf("a test VM does not get the share %s; if %s needs those files, inspect them with 'blixard backup restore vm/%[2]s --at %.8s --to DIRECTORY'",
			output.OneLine(shares[0].Source), item.OriginalName, item.BackupId)
	}
	return fmt.Sprintf("look into it with 'blixard backup restore vm/%s --at %.8s --name NAME', or try another backup with --at",
		item.OriginalName, item.BackupId)
}

// bootWatch judges the first start of an isolated VM.
type bootWatch struct {
	// One of these is set at the end.
	success, problem string
	runningSince     time.Time
	containers       []bootWatch // for a pod
}

// observe takes the present state of the VM, which is nil after a deletion, and reports whether the watch has ended.
func (w *bootWatch) observe(vm *blixardv1.VM, now time.Time) bool {
	status := vm.GetStatus()
	isBooting := status.GetBoot().GetState() == blixardv1.BootState_BOOT_STATE_BOOTING
	isUp := status.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING && !isBooting

	w.problem = problemOf(vm)
	switch {
	case w.problem != "":
	case status.GetFinished():
		w.success = "has ended without a failure"
	case !isUp:
	case len(vm.Containers) > 0:
		w.observeContainers(vm.Containers, now)
	case status.Health == blixardv1.HealthState_HEALTH_STATE_HEALTHY:
		w.success = "is healthy"
	case vm.GetEffectiveSpec().GetHealth() != nil: // the check has no result yet
	case w.runningSince.IsZero():
		w.runningSince = now
	case now.Sub(w.runningSince) >= settleTime:
		w.success = fmt.Sprintf("has run for %s, but has no health check", settleTime)
	}

	if addresses := status.GetBoot().GetMissingAddresses(); w.success != "" && len(addresses) > 0 {
		w.success += "; the guest has not configured its address " + strings.Join(addresses, ", ")
	}
	return w.problem != "" || w.success != ""
}

// observeContainers judges each started container of a running pod like a VM.
func (w *bootWatch) observeContainers(containers []*blixardv1.VM, now time.Time) {
	if len(w.containers) != len(containers) {
		w.containers = make([]bootWatch, len(containers))
	}

	var results []string
	isComplete := true
	for i, container := range containers {
		// A job that has finished before the backup does not run again, so it has no result of a health check.
		hasSucceeded := container.Status.Finished && container.Status.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED
		if hasSucceeded || container.DesiredState == blixardv1.DesiredState_DESIRED_STATE_STOPPED {
			continue
		}

		watch := &w.containers[i]
		_, name := bootspec.SplitName(container.Name)
		switch {
		case !watch.observe(container, now):
			isComplete = false
		case watch.problem != "":
			w.problem = "container " + name + ": " + watch.problem
			return
		default:
			results = append(results, name+" "+watch.success)
		}
	}

	if isComplete {
		w.success = "has started: " + cmp.Or(strings.Join(results, "; "), "its containers have ended without a failure")
	}
}

// problemOf returns why a VM, which may be nil, has failed its check, or "".
func problemOf(vm *blixardv1.VM) string {
	status := vm.GetStatus()
	switch {
	case vm.GetDesiredState() != blixardv1.DesiredState_DESIRED_STATE_RUNNING && !status.GetFinished():
		return "the VM was stopped or deleted during the check"
	case status.GetHealth() == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY:
		return "its health check fails: " + status.HealthMessage
	case status.GetLastFailure() != nil:
		return cmp.Or(status.LastFailure.Message, "the VM has failed")
	case status.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED, status.GetBoot().GetState() == blixardv1.BootState_BOOT_STATE_FAILED:
		return cmp.Or(status.Message, "the VM has failed")
	case status.GetStartCount() > 1:
		return "the VM has ended, and was restarted"
	case len(status.GetBoot().GetFailedUnits()) > 0:
		return "these units have failed: " + strings.Join(status.Boot.FailedUnits, ", ")
	case status.GetFinished() && vm.GetEffectiveSpec().GetHealth() != nil:
		return "the VM has ended before its health check succeeded"
	}
	return ""
}

// withLastLines appends the end of a VM's log to a cause, because the log is deleted with the VM.
func withLastLines(cli *cmdclient.Client, vm, cause string) string {
	const (
		tailBytes = 2048
		maxLines  = 12
	)
	ctx, cancel := context.WithTimeout(cli.CommandContext(), 10*time.Second)
	defer cancel()

	// Without a log, the cause alone is shown.
	stream, err := cli.API.VM.StreamVMLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: vm, TailBytes: tailBytes})
	if err != nil {
		return cause
	}
	defer stream.Close()
	var log []byte
	for stream.Receive() {
		log = append(log, stream.Msg().Data...)
	}
	if len(log) == 0 {
		return cause
	}

	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	lines = lines[max(0, len(lines)-maxLines):]
	return output.ElideLines(cause+"; its log ends with:\n"+strings.Join(lines, "\n"), 2*maxLines)
}
