package cmdclient

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// copyStepTimeout is the default --timeout for each percent of a copy.
const copyStepTimeout = 10 * time.Minute

// CopyProgress returns the new state of a wait for copies, and extends the time limit if it has changed.
func (cli *Client) CopyProgress(before, now string) string {
	if now != before {
		cli.ExtendTimeout(time.Since(cli.began).Round(time.Minute) + copyStepTimeout)
	}
	return now
}

// CheckCopies returns an error if a VM has not got the copies that its written spec asks for.
func CheckCopies(vm *blixardv1.VM) error {
	why := vmview.WhyVMLacksCopy(vm)
	if vm.GetSpec().GetCopies() <= 1 || why == "" {
		return nil
	}
	return CopiesFailure(vm.Name, why)
}

// CopiesFailure returns the error of a command that has applied its change, but has left a VM without a usable copy.
func CopiesFailure(vm, why string) error {
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "the change is applied, but " + vm + " lacks a copy that could take over",
		Why:  why,
		Next: "'blixard vm explain " + vm + "' shows what each host lacks; provide that, and the cluster does the rest; or ask for fewer copies",
	}
}

// Rehearsed returns a VM for an output that promises its failover. The forecast then counts the other VMs of its host.
func (cli *Client) Rehearsed(vm *blixardv1.VM) *blixardv1.VM {
	if !vm.GetStatus().GetSurvivesHostLoss() {
		return vm
	}

	// The command has succeeded already, so an error only leaves the forecast for the VM alone.
	now, err := cli.API.VM.GetVM(cli.ctx, &blixardv1.GetVMRequest{Name: vm.Name, Rehearse: true})
	if err != nil || now.Uid != vm.Uid || now.Status.GetHostLossRisk() == "" {
		return vm
	}
	return now
}

// WarnWithoutFailover prints a warning, at most once, if the cluster can't lose a machine in spite of copies.
func (cli *Client) WarnWithoutFailover(copyCount uint32) {
	if copyCount < 2 || cli.failoverChecked {
		return
	}
	cli.failoverChecked = true

	cluster, err := cli.API.Cluster.GetCluster(cli.ctx, &blixardv1.GetClusterRequest{Brief: true})
	if err != nil {
		return // the command's next call reports the error
	}

	servers := 0
	for _, node := range cluster.GetStatus().GetNodes() {
		if node.GetStatus().GetServer() {
			servers++
		}
	}
	if servers < 3 {
		fmt.Fprintln(cli.Err, "Warning: automatic failover needs three machines that are servers. "+
			"A small one with 'blixard serve --role server' is enough as the third.")
	}
}

// WarnOfTies tells the user which of the policies of a VM its shares, taps or devices prevent. isNew is set for a VM that
// has just been created.
func (cli *Client) WarnOfTies(vm *blixardv1.VM, isNew bool) {
	spec := vm.GetEffectiveSpec()
	if vmspec.HasBackupSchedule(spec) {
		for _, image := range vmspec.BackupPathsOf(spec, nil, nil).Images {
			fmt.Fprintf(cli.Err, "Warning: the backups of %s don't contain %s.\n", vm.Name, output.OneLine(image))
		}
	}

	// Most VMs need no further call. The errors below are dropped, because the command's next call reports them.
	if len(vmspec.Ties(spec, nil, func(string) bool { return false })) == 0 {
		return
	}
	var effect string
	switch {
	case vm.Spec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		effect = "stays on a lost host in spite of on_host_loss replace"
	case isNew && spec.Copies == 0 && spec.GetProcess() == nil && cli.hasDefaultCopies():
		effect = "gets no copies in spite of default-copies"
	default:
		return
	}

	explanation, _ := cli.API.VM.ExplainVM(cli.ctx, &blixardv1.ExplainVMRequest{Name: vm.Name, MaxHosts: 1})
	ties := slices.DeleteFunc(explanation.GetTies(), func(tie *blixardv1.HostTie) bool {
		return vmspec.KindOfTie(tie) == vmspec.TieOneCopy || vmspec.KindOfTie(tie) == vmspec.TieNoPolicy
	})
	for _, group := range vmspec.GroupByAdvice(ties) {
		cause := vmspec.DescribeTies(group) + ": " + group[0].Advice
		fmt.Fprintf(cli.Err, "Warning: %s %s, because of %s.\n", vm.Name, effect, output.OneLine(cause))
	}
}

func (cli *Client) hasDefaultCopies() bool {
	settings, _ := cli.API.Cluster.GetSettings(cli.ctx, &blixardv1.GetSettingsRequest{})
	return settings.GetDefaultCopies() > 1
}
