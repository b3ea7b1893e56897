package cmdclient

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/client"
)

// The conditions that commands wait for most often.
const (
	VMStarted = blixardv1.VMCondition_VM_CONDITION_STARTED
	VMStopped = blixardv1.VMCondition_VM_CONDITION_STOPPED
	VMPaused  = blixardv1.VMCondition_VM_CONDITION_PAUSED
	VMDeleted = blixardv1.VMCondition_VM_CONDITION_DELETED
	VMBuilt   = blixardv1.VMCondition_VM_CONDITION_BUILT
	VMCopied  = blixardv1.VMCondition_VM_CONDITION_COPIED
)

// VMChange requests a change of a VM.
type VMChange func(requestID, name string) (*blixardv1.VM, error)

// VMGoal returns the conditions to wait for after a change, in their order.
type VMGoal func(changed *blixardv1.VM) []blixardv1.VMCondition

// Until returns a goal that is the same for all VMs.
func Until(conditions ...blixardv1.VMCondition) VMGoal {
	return func(*blixardv1.VM) []blixardv1.VMCondition { return conditions }
}

// ChangeVMs requests a change of each VM, waits for all of them, and shows them in one table.
func (cli *Client) ChangeVMs(what string, names []string, prepare func(name string) error, request VMChange, goal VMGoal) error {
	return cli.ChangeAll(names, prepare, func(id, name string) (*Change, error) {
		vm, err := request(id, name)
		if err != nil {
			return nil, err
		}
		return cli.NewVMChange(what, vm, len(names) > 1, goal(vm)...), nil
	})
}

// maxBatchDelay is the time after which the prepared VMs are created, so that they don't wait for the uploads of all others.
const maxBatchDelay = 200 * time.Millisecond

// CreateAll is ChangeVMs for several new VMs, which are sent in batches.
// explain may add details to the error of a request.
func (cli *Client) CreateAll(
	names []string,
	prepare func(name string) (*blixardv1.CreateVMRequest, error),
	explain func(name string, err error) error,
	goal VMGoal,
) error {
	if err := cli.checkRequestID(names); err != nil {
		return err
	}
	results := cli.createInBatches(names, prepare, explain)

	var accepted []*Change
	requestErr := cli.ForEachName(names, func(name string) error {
		result := results[name]
		if result.Err != nil {
			return result.Err
		}

		const several = true
		change := cli.NewVMChange("create", result.VM, several, goal(result.VM)...)
		change.name = name
		change.requestID = result.RequestID
		accepted = append(accepted, change)
		return nil
	})
	return cli.finishChanges(names, accepted, requestErr)
}

// createInBatches prepares and sends the requests of CreateAll, and returns the result for each name.
func (cli *Client) createInBatches(
	names []string,
	prepare func(name string) (*blixardv1.CreateVMRequest, error),
	explain func(name string, err error) error,
) map[string]client.Created {
	results := map[string]client.Created{}
	var batch []*blixardv1.CreateVMRequest
	sentAt := time.Now()

	for i, name := range names {
		request, err := cli.prepareInTime(name, prepare)
		if err != nil {
			results[name] = client.Created{Err: err}
		} else {
			batch = append(batch, request)
		}

		isDue := i == len(names)-1 || time.Since(sentAt) >= maxBatchDelay
		if len(batch) == 0 || !isDue {
			continue
		}

		for j, result := range cli.CreateVMs(cli.ctx, batch) {
			result.Err = cli.creationError(batch[j].Name, result, explain)
			results[batch[j].Name] = result
		}
		batch = nil
		sentAt = time.Now()
	}
	return results
}

// prepareInTime calls prepare, unless the command was interrupted or its time is up.
func (cli *Client) prepareInTime(name string, prepare func(name string) (*blixardv1.CreateVMRequest, error)) (*blixardv1.CreateVMRequest, error) {
	if err := cli.parent.Err(); err != nil {
		return nil, err
	}
	if err := cli.checkTimeLeft(name); err != nil {
		return nil, err
	}
	return prepare(name)
}

// creationError returns the error to show for one result of a batch, or nil.
func (cli *Client) creationError(name string, result client.Created, explain func(name string, err error) error) error {
	if result.RequestID == "" { // the request was not sent
		if err := cli.checkTimeLeft(name); err != nil {
			return err
		}
		return result.Err
	}

	if result.Err == nil {
		return nil
	}
	return &failure.RequestError{ID: result.RequestID, Err: explain(name, result.Err)}
}

// NewVMChange returns a change for ChangeAll that waits for some conditions. vm is the answer to the request.
func (cli *Client) NewVMChange(what string, vm *blixardv1.VM, several bool, conditions ...blixardv1.VMCondition) *Change {
	w := cli.VMWait(what, vm, conditions...)
	awaitsStart := slices.Contains(conditions, VMStarted) || slices.Contains(conditions, blixardv1.VMCondition_VM_CONDITION_BOOTED)
	if awaitsStart && vm.GetSpec().GetDeleteAfterEnd() {
		return cli.startWithRm(w, vm, several)
	}
	return w.Change(func(bool) output.Result {
		if !several { // a table of several VMs has no forecasts
			w.last = cli.Rehearsed(w.last)
		}
		return vmview.Result(w.last, several)
	})
}

// VMWait returns a wait for some conditions, one after the other. vm is the answer to the change.
func (cli *Client) VMWait(what string, vm *blixardv1.VM, conditions ...blixardv1.VMCondition) *Wait[*blixardv1.VM] {
	name := vm.GetName()
	w := &Wait[*blixardv1.VM]{last: vm}
	w.what = what + " " + name
	w.state = vmview.Progress(vm)
	w.next = fmt.Sprintf("blixard vm get %s -o wide, or blixard vm explain %[1]s", name)

	pending := conditions
	w.get = func(maxWait time.Duration) error {
		for len(pending) > 0 {
			now, reached, err := cli.CheckCondition(vm, pending[0], maxWait)
			if now != nil {
				w.last = now
			}
			if !reached {
				return err
			}
			pending = pending[1:]
		}
		return nil
	}

	w.done = func() (string, bool, error) {
		cli.extendTimeoutFor(w.last)
		if len(pending) == 0 && slices.Contains(conditions, blixardv1.VMCondition_VM_CONDITION_BOOTED) {
			if err := checkUnits(vm, w.last); err != nil {
				return vmview.Progress(w.last), true, err
			}
		}
		if len(pending) > 0 && pending[0] == VMCopied {
			return cli.CopyProgress(w.state, vmview.CopyProgress(w.last)), false, nil
		}
		if len(pending) == 0 && slices.Contains(conditions, VMCopied) {
			return vmview.Progress(w.last), true, CheckCopies(w.last)
		}
		return vmview.Progress(w.last), len(pending) == 0, nil
	}

	var build *buildLines // nil until the VM needs a build
	w.detail = func() string {
		if build == nil && vmview.NeedsBuild(w.last) {
			build = cli.followBuild(name)
		}
		return build.progressSuffix()
	}
	w.close = func() {
		build.close()
		if len(pending) == 0 && slices.Contains(conditions, blixardv1.VMCondition_VM_CONDITION_BOOTED) && checkUnits(vm, w.last) == nil {
			warnOfBootFaults(cli.Err, w.last)
		}
	}
	return w
}

// checkUnits fails if a guest has booted with failed units that it did not have before.
func checkUnits(before, after *blixardv1.VM) error {
	units := slices.DeleteFunc(slices.Clone(after.GetStatus().GetBoot().GetFailedUnits()), func(unit string) bool {
		return slices.Contains(before.GetStatus().GetBoot().GetFailedUnits(), unit)
	})
	if len(units) == 0 {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: "VM " + after.Name + " has booted, but units have failed",
		Why:  output.OneLine(strings.Join(units, ", ")),
		Next: "'blixard logs " + after.Name + " --unit UNIT' shows a unit's journal",
	}
}

// warnOfBootFaults prints the faults of a booted guest for which the command does not fail.
func warnOfBootFaults(w io.Writer, vm *blixardv1.VM) {
	boot := vm.GetStatus().GetBoot()
	if units := boot.GetFailedUnits(); len(units) > 0 {
		fmt.Fprintf(w, "Warning: these units of %s still fail: %s.\n", vm.Name, output.OneLine(strings.Join(units, ", ")))
	}
	if addresses := boot.GetMissingAddresses(); len(addresses) > 0 {
		fmt.Fprintf(w, "Warning: %s has booted, but has not configured its address %s.\n", vm.Name, output.OneLine(strings.Join(addresses, ", ")))
	}
}

// extendTimeoutFor gives a VM the time for its build, and for all of its grace period.
func (cli *Client) extendTimeoutFor(vm *blixardv1.VM) {
	cli.ExtendTimeout(vm.GetSpec().GetStopGrace().AsDuration() + time.Minute)
	if vmview.NeedsBuild(vm) {
		cli.ExtendTimeout(BuildTimeout)
	}
}

// CheckCondition waits for a condition for at most maxWait, and also returns the current state of the
// VM, or nil.
func (cli *Client) CheckCondition(
	vm *blixardv1.VM, condition blixardv1.VMCondition, maxWait time.Duration,
) (now *blixardv1.VM, reached bool, err error) {
	now, err = cli.API.VM.WaitVM(cli.ctx, &blixardv1.WaitVMRequest{
		Name:      vm.GetName(),
		Uid:       vm.GetUid(),
		Revision:  vm.GetRevision(),
		Condition: condition,
		Timeout:   durationpb.New(maxWait),
	})
	if err == nil {
		return now, true, nil
	}

	detail := client.ErrorDetail(err)
	switch vocab.ErrorReasonOf(detail) {
	case vocab.ErrorTimedOut:
		now, _ = cli.GetVM(vm.GetName()) // only for the progress: the next WaitVM reports an error
		return now, false, nil

	case vocab.ErrorNotFound:
		if condition == VMStopped && vm.GetSpec().GetDeleteAfterEnd() { // --rm deletes a VM that has stopped
			return nil, true, nil
		}
		return nil, false, &failure.Failure{Code: failure.ExitConflict, What: "VM " + vm.GetName() + " is gone", Why: GoneReason}

	case vocab.ErrorFailedPrecondition:
		now, _ = cli.GetVM(vm.GetName()) // only for the exit code and the progress
		return now, false, unreachableConditionError(detail, now, vm.GetRevision())
	}
	return nil, false, err
}

// unreachableConditionError returns the error for a VM that can't reach a condition after the change at a revision.
func unreachableConditionError(detail *blixardv1.Error, now *blixardv1.VM, revision uint64) error {
	code := failure.ExitConflict
	if hasFailedSince(now, revision) {
		code = failure.ExitError
	}

	const maxLines = 12
	f := WaitFailure(detail)
	f.Code = code
	f.Why = output.ElideLines(f.Why, maxLines)
	return f
}

// WaitFailure returns the parts of the error that has ended a wait for a VM. Any other error has no Why.
func WaitFailure(detail *blixardv1.Error) *failure.Failure {
	f := &failure.Failure{What: detail.GetMessage(), Next: detail.GetAdvice()}
	args := detail.GetMessageArgs()
	if detail.GetMessageKey() != text.WaitFailed.Name || len(args) < 2 {
		return f
	}

	f.What = args[0]
	f.Why = args[1]
	if len(args) > 3 {
		f.Remedy = args[3]
	}
	return f
}

// commandForFailedVersion matches advice that assumes that a VM still has the version for which a wait has failed.
var commandForFailedVersion = regexp.MustCompile(`blixard (logs|vm (start|stop|delete|rollback))\b`)

// AdviceAfterRollback returns the advice of a failed wait, or only the remedy of its host if the rest could hit the
// version that a rollback has brought back.
func AdviceAfterRollback(wait *failure.Failure) string {
	if commandForFailedVersion.MatchString(wait.Next) {
		return wait.Remedy
	}
	return wait.Next
}

// hasFailedSince reports whether a VM or its build is failing, or a migration since a revision has failed.
func hasFailedSince(vm *blixardv1.VM, revision uint64) bool {
	status := vm.GetStatus()
	if status.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED || status.GetBuild().GetMessage() != "" {
		return true
	}

	migration := status.GetMigration()
	return migration.GetState() == blixardv1.MigrationState_MIGRATION_STATE_FAILED && migration.GetId() >= revision
}

// AwaitVM waits for a change of one VM, and shows the progress. vm is the answer to the change.
func (cli *Client) AwaitVM(what string, vm *blixardv1.VM, conditions ...blixardv1.VMCondition) (*blixardv1.VM, error) {
	return cli.VMWait(what, vm, conditions...).Await(cli)
}
